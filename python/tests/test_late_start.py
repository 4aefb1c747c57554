"""Streams and limits that exist before their node runs."""

import asyncio
import queue
import threading
from pathlib import Path

import pytest
from harness import KEY, PATIENCE, free_port

import tidings
from tidings import Gap, Message


def test_callback_gets_a_gap_for_the_time_before_the_start(new_node):
    node, prices = new_node(), {"7": "old"}
    node.subscribe("stale-prices", lambda item: isinstance(item, Gap) and prices.clear())
    new_node().publish("stale-prices", "7")
    node.start()
    assert prices == {}


@pytest.mark.parametrize("start", [lambda node: node.start(0.1), lambda node: asyncio.run(node.start_async(0.1))])
def test_start_that_timed_out_gives_every_subscription_a_gap(new_node, start):
    port = free_port()
    settings = {"seeds": [f"127.0.0.1:{port}"], "key": KEY}
    late = new_node(data_dir="b", listen=f"127.0.0.2:{port}", **settings)
    items = queue.Queue()
    late.subscribe("news", items.put)
    before = late.subscribe("news")
    with pytest.raises(tidings.NotReady):
        start(late)
    meanwhile = late.subscribe("news")
    new_node(data_dir="a", listen=f"127.0.0.1:{port}", **settings).start()
    assert [items.get(timeout=PATIENCE), before.get(PATIENCE), meanwhile.get(PATIENCE)] == [Gap(late.name, None)] * 3


def test_failed_start_gives_a_gap(new_node):
    Path("obstacle").touch()
    node = new_node(data_dir="obstacle")
    stream = node.subscribe("news")
    with pytest.raises(tidings.Error, match="cannot use"):
        node.start()
    Path("obstacle").unlink()
    node.publish("news", "hello")
    assert [stream.get(PATIENCE), stream.get(PATIENCE)] == [Gap(node.name, None), Message(node.name, b"hello")]


def test_start_by_another_thread_gives_a_gap(node):
    stream = node.subscribe("news")
    request = threading.Thread(target=node.publish, args=("news", "hello"))
    request.start()
    request.join()
    assert stream.get(PATIENCE) == Gap(node.name, None)


def test_script_that_subscribes_and_waits_gets_no_gap(node):
    stream = node.subscribe("news")
    node.publish("news", "hello")
    assert stream.get(PATIENCE) == Message(node.name, b"hello")


def test_application_factory_runs_while_the_node_is_closed(node):
    for run in range(3):
        flags, items = {}, queue.Queue()
        limit = node.rate_limit(f"api-{run}", 10)
        streams = [node.subscribe("news", items.put), node.watch("flags/", flags.update)]
        with node:
            assert flags == ({"flags/run": b"%d" % (run - 1)} if run else {})
            node.set("flags/run", str(run))
            node.publish("news", "hello")
            assert [type(items.get(timeout=PATIENCE)) for _ in range(2)] == [Gap, Message]
            assert limit.acquire(timeout=PATIENCE)
        for stream in streams:
            stream.close()
