"""The public API, with all nodes in one process."""

import asyncio
import functools
import gc
import os
import queue
import threading
import weakref

import pytest
from harness import KEY, PATIENCE, wait_until

import tidings
from tidings import Count, Gap, Message


def test_process_reads_its_own_writes(node):
    assert node.get("a/1") is None
    assert node.get("a/1", "default") == "default"
    for key, value in [("a/1", "é"), ("a/2", b""), ("b", b"\xff")]:
        node.set(key, value)
    assert node.get("a/2", "default") == b""
    assert node.get_prefix("a/") == {"a/1": "é".encode(), "a/2": b""}
    for _ in range(2):
        node.delete("a/1")
    node.delete("never-set")
    assert node.get_prefix() == {"a/2": b"", "b": b"\xff"}


def test_reads_do_not_fail_while_the_first_key_arrives(new_node):
    writer, *readers = [new_node().start() for _ in range(3)]
    thread = threading.Thread(target=writer.set, args=("color", "red"))
    thread.start()
    while thread.is_alive():
        assert {reader.get("color") for reader in readers} <= {None, b"red"}
    wait_until(lambda: all(reader.get("color") == b"red" for reader in readers))


def test_declarations_start_nothing(node, directory):
    node.watch("a")
    node.subscribe("a")
    node.rate_limit("a", 1)
    node.close()
    assert not directory.exists()


def test_members_agree_on_names_and_routes(new_node):
    nodes = [new_node().start() for _ in range(3)]
    names = sorted(node.name for node in nodes)
    wait_until(lambda: all(node.members() == names for node in nodes))
    wait_until(lambda: all({node.route(str(key)) for key in range(60)} == set(names) for node in nodes))
    routes = [[node.route(str(key)) for key in range(60)] for node in nodes]
    assert routes[0] == routes[1] == routes[2]
    assert nodes[0].warnings() == []
    assert len(new_node("other").members()) == 1


def test_watch_yields_the_whole_prefix(new_node):
    watcher, writer = new_node(), new_node()
    watch = watcher.watch("flags/")
    assert watch.get(PATIENCE) == {}
    writer.set("other", "1")
    writer.set("flags/a", "1")
    assert watch.get(PATIENCE) == {"flags/a": b"1"}
    writer.set("flags/b", "2")
    assert watch.get(PATIENCE) == {"flags/a": b"1", "flags/b": b"2"}
    with pytest.raises(TimeoutError):
        watch.get(0)


def test_close_delivers_pending_messages(new_node):
    subscriber, publisher = new_node().start(), new_node()
    stream = subscriber.subscribe("news")
    name = publisher.name
    for number in range(300):
        publisher.publish("news", str(number))
    publisher.close()
    assert [stream.get(PATIENCE) for _ in range(300)] == [Message(name, b"%d" % number) for number in range(300)]


def test_callback_outlives_what_is_no_exception(node, caplog):
    values = queue.Queue()

    def callback(message):
        if message.value == b"exit":
            raise SystemExit
        values.put(message.value)

    node.start().subscribe("news", callback)
    node.publish("news", "exit")
    node.publish("news", "later")
    assert values.get(timeout=PATIENCE) == b"later"
    assert "SystemExit" in caplog.text


def test_callback_outlives_its_stream_object_and_its_exceptions(node, caplog):
    values = queue.Queue()
    node.start().subscribe("numbers", lambda message: values.put(int(message.value)))
    gc.collect()
    node.publish("numbers", "one")
    node.publish("numbers", "2")
    assert values.get(timeout=PATIENCE) == 2
    assert "ValueError" in caplog.text


@pytest.mark.parametrize("closed", ["stream", "node"])
def test_iteration_ends_on_close(node, closed):
    stream = node.watch()
    items = []
    thread = threading.Thread(target=lambda: items.extend(stream))
    thread.start()
    wait_until(lambda: items)
    (stream if closed == "stream" else node).close()
    thread.join(PATIENCE)
    assert not thread.is_alive()
    with pytest.raises(tidings.Closed):
        stream.get()


def test_use_after_close_raises_and_nothing_leaks():
    def use():
        with tidings.Node("shop") as node:
            limit = node.rate_limit("api", 10)
            node.subscribe("news", print)
            assert node.start() is node
            get_count = functools.partial(node.counters.get, "a")
            get_count()
        node.close()
        for call in (node.members, node.watch().get, node.warnings, limit.acquire, lambda: node.get("a"), get_count):
            with pytest.raises(tidings.Closed):
                call()

    gc.collect()
    descriptors = len(os.listdir("/dev/fd"))
    for _ in range(5):
        use()
    wait_until(lambda: gc.collect() >= 0 and len(os.listdir("/dev/fd")) <= descriptors)


def test_rate_limit_is_shared_by_name(node):
    limit = node.rate_limit("api", 0.001, burst=0)
    assert [node.rate_limit("api", 0.001, burst=0).acquire() for _ in range(3)] == [True, False, False]
    assert node.rate_limit("api", 1000, burst=100) is limit
    wait_until(limit.acquire)
    assert limit.acquire(200, timeout=PATIENCE)


def test_request_that_can_never_pass(node, caplog):
    assert node.rate_limit("tokens", 100_000 / 3600, burst=3600).acquire(2000, timeout=None)
    for timeout in (0, PATIENCE):
        assert not node.rate_limit("tokens", 100_000 / 3600, burst=3600).acquire(200_000, timeout)
    assert caplog.text.count("raise burst to 7200 seconds") == 1
    limit = node.rate_limit("tokens", 100_000 / 3600, burst=3600)
    with pytest.raises(ValueError, match="never admits"):
        limit.acquire(200_000, timeout=None)
    with pytest.raises(ValueError, match="never admits"):
        asyncio.run(limit.acquire_async(200_000, timeout=None))


def test_node_keeps_only_its_last_limits(node):
    references = [weakref.ref(node.rate_limit(f"client-{number}", 1)) for number in range(300)]
    assert [reference() is not None for reference in references] == [False] * 44 + [True] * 256


def test_closed_node_starts_again_with_its_streams_and_limits(node, monkeypatch, tmp_path):
    items = queue.Queue()
    node.close()
    node.subscribe("news", items.put)
    limit = node.rate_limit("api", 10)
    for run in range(3):
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / str(run)))
        with node:
            assert (node.get("color"), node.counters.increment("hits", 60).value, limit.acquire()) == (None, 1, True)
            node.set("color", "red")
            node.publish("news", "hello")
            expected = [Gap(node.name, None), Message(node.name, b"hello")]
            assert [items.get(timeout=PATIENCE) for _ in expected] == expected
    assert items.empty()


def test_counters_are_shared(new_node):
    first, second = new_node().counters, new_node().counters
    assert second.get("logins") == Count(0, 0)
    assert first.increment("logins", 60, amount=4) == Count(4, 60)
    wait_until(lambda: second.get("logins").value == 4)
    count = second.increment("logins", 3600)
    assert count.value == 5 and count.expires_in < 61
    second.clear("logins")
    assert second.get("logins") == Count(0, 0)
    assert second.increment("logins", 3600) == Count(1, 3600)


def test_counters_take_any_amount(node):
    values = [node.counters.increment("bytes", 1e30, amount).value for amount in (5 << 30, -1, 10**30, -(10**30))]
    assert values == [5 << 30, (5 << 30) - 1, 2**63 - 1, 0]


def test_lone_node_starts_with_its_burst(node):
    admitted = [node.rate_limit("api", 0.001, burst=5000).acquire() for _ in range(7)]
    assert admitted == [True] * 5 + [False] * 2


def test_watch_callback_has_run_when_the_node_is_usable(new_node):
    def slowly_copy(keys, target):
        # The callback may use the node, although no other thread can yet.
        for _ in range(20):
            node.members()
        target.update(keys)

    new_node().set("color", "red")
    node = new_node()
    before, after = {}, {}
    node.watch("", lambda keys: slowly_copy(keys, before))
    node.start()
    assert before == {"color": b"red"}
    node.watch("", lambda keys: slowly_copy(keys, after))
    assert after == {"color": b"red"}


def test_async_twins(node):
    async def main():
        async with node:
            messages = node.subscribe("news")
            await node.set_async("a", "1")
            await node.delete_async("a")
            await node.publish_async("news", "hello")
            assert await messages.get_async(PATIENCE) == Message(node.name, b"hello")
            with pytest.raises(TimeoutError):
                await messages.get_async(0.01)
            assert await node.rate_limit("api", 10).acquire_async()
            watch = node.watch()
            async for keys in watch:
                assert keys == {}
                asyncio.get_running_loop().call_soon(watch.close)

    asyncio.run(main())
    with pytest.raises(tidings.Closed):
        node.get("a")


def test_cancellation_loses_no_message(node):
    async def main():
        stream = (await node.start_async()).subscribe("news")
        values = []
        for number in range(200):
            reader = asyncio.ensure_future(stream.get_async())
            await node.publish_async("news", str(number))
            for _ in range(number % 7):
                await asyncio.sleep(0)
            if not reader.cancel():
                values.append(reader.result().value)
            await asyncio.wait([reader])
        while len(values) < 200:
            values.append((await stream.get_async(PATIENCE)).value)
        assert values == [b"%d" % number for number in range(200)]

    asyncio.run(main())


@pytest.mark.parametrize(
    ("arguments", "error", "words"),
    [
        ({"cluster": ""}, ValueError, "as in 'shop'"),
        ({"cluster": "../shop"}, ValueError, "letters"),
        ({"data_dir": ""}, ValueError, "None for the default"),
        ({"seeds": ["a:1"]}, ValueError, "seeds need listen"),
        ({"listen": "127.0.0.1:9400"}, ValueError, "openssl rand"),
        ({"listen": "127.0.0.1", "key": KEY}, ValueError, "HOST:PORT"),
        ({"listen": "0.0.0.0:9400", "key": KEY}, ValueError, "own address"),
        ({"listen": "[::1]:9400", "key": KEY, "seeds": "a:1"}, TypeError, "a list"),
        ({"listen": "[::1]:9400", "key": KEY, "seeds": [""]}, ValueError, "HOST:PORT"),
        ({"key": "secret"}, ValueError, "openssl rand"),
    ],
)
def test_bad_settings(arguments, error, words):
    with pytest.raises(error, match=words):
        tidings.Node(**{"cluster": "shop", **arguments})


@pytest.mark.parametrize(
    ("call", "error", "words"),
    [
        (lambda node: node.get(b"a"), TypeError, "key must be a str"),
        (lambda node: node.get(""), ValueError, "1 to 240 bytes"),
        (lambda node: node.set("a", None), TypeError, "json.dumps"),
        (lambda node: node.set("a", "x" * 524_289), ValueError, "store the data elsewhere"),
        (lambda node: node.set("a", "1", timeout=-1), ValueError, "zero or more"),
        (lambda node: node.publish("a", "x" * 70_000), ValueError, "publish a reference"),
        (lambda node: node.subscribe(""), ValueError, "topic"),
        (lambda node: node.subscribe("a", asyncio.sleep), TypeError, "async for"),
        (lambda node: node.rate_limit("a", 0), ValueError, "above 0"),
        (lambda node: node.rate_limit("a", 1).acquire(0.5), TypeError, "cost must be an int"),
        (lambda node: node.counters.increment("a", 0), ValueError, "between 1 ms and ten years"),
        (lambda node: node.counters.increment("a", 60, "1"), TypeError, "amount must be an int"),
        (lambda node: node.counters.get(7), TypeError, "key must be a str"),
        (lambda node: [node.set(str(key), "x" * 524_288) for key in range(128)], tidings.Error, "delete keys"),
    ],
)
def test_bad_arguments(node, call, error, words):
    with pytest.raises(error, match=words):
        call(node)


def test_delete_prefix_removes_one_folder_on_every_node(new_node):
    node, other = (new_node().start() for _ in range(2))
    for key in ["app/a", "app/b/c", "apple"]:
        node.set(key, "1")
    for prefix in ["", "/"]:
        with pytest.raises(ValueError, match="must not be empty"):
            node.delete_prefix(prefix)
    for prefix in ["app", "encrypt", "配置"]:
        with pytest.raises(ValueError, match=f'with a slash, as in "{prefix}/"'):
            node.delete_prefix(prefix)
    with pytest.raises(ValueError, match="ends in a letter or a digit"):
        asyncio.run(node.delete_prefix_async("app"))
    node.delete_prefix("app/b/")
    assert other.get_prefix() == {"app/a": b"1", "apple": b"1"}
    asyncio.run(other.delete_prefix_async("app/"))
    assert node.get_prefix() == {"apple": b"1"}


def test_set_many_applies_all_keys_or_none(node):
    assert node.set_many({"a": "1", "b": b"2"}) is True
    assert node.set_many({}) is True
    with pytest.raises(ValueError, match="name"):
        node.set_many({"a": "3", "": "4"})
    with pytest.raises(TypeError, match="the value of 'b' must be str or bytes"):
        node.set_many({"a": "3", "b": 4})
    with pytest.raises(TypeError, match="values must be a dict"):
        node.set_many([("a", "3")])
    assert node.get_prefix() == {"a": b"1", "b": b"2"}


def test_watch_converts_only_what_has_changed(node):
    node.set_many({"app/b": "first", "app/d": "second", "other": "1"})
    watch = node.watch("app/")
    keys = watch.get(5)
    unchanged = keys.pop("app/d")
    node.set_many({"app/a": "new", "app/b": "changed", "app/c": "new"})
    keys = watch.get(5)
    assert list(keys.items()) == list(node.get_prefix("app/").items())
    assert keys["app/d"] is unchanged
    node.delete("app/b")
    assert list(watch.get(5)) == ["app/a", "app/c", "app/d"]


def test_slow_watch_sees_deletions_whose_names_are_forgotten(node):
    node.set_many({f"app/{number}": "1" for number in range(20_000)})
    watch = node.watch("app/")
    assert len(watch.get(5)) == 20_000
    node.delete_prefix("app/")
    for number in range(50):
        node.set("app/last", str(number))
    assert watch.get(5) == {"app/last": b"49"}


def test_increment_checks_its_limit(node):
    assert node.counters.increment("a", 60, limit=2**70).value == 1
    with pytest.raises(ValueError, match="limit must be zero or more"):
        node.counters.increment("a", 60, limit=-1)
    with pytest.raises(TypeError, match="limit must be an int"):
        node.counters.increment("a", 60, limit="5")
