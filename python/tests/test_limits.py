"""The storage for `limits`, alone and under the manual's Flask-Limiter and slowapi applications."""

import gc
import math
import os
import signal
import time
from pathlib import Path

import flask
import flask_limiter
import freezegun
import limits
import pytest
from harness import free_port, http_status, kill_group, start_group, wait_until, write_manual_programs
from limits.storage import storage_from_string

import tidings.limits

SERVERS = {
    "gunicorn": "gunicorn --workers {workers} --bind 127.0.0.1:{port} login:app",
    "uvicorn": "uvicorn --workers {workers} --port {port} --no-access-log login_api:app",
}
STRATEGIES = ["fixed-window", "sliding-window-counter"]
# These workers start their nodes before their first request.
HOOK = "def post_worker_init(worker): __import__('shop').node.start()"


@pytest.fixture
def storage(node):
    return storage_from_string("tidings://shop", node=node)


def test_fixed_window(storage):
    limiter, limit = limits.strategies.FixedWindowRateLimiter(storage), limits.parse("2/minute")
    assert [limiter.hit(limit, "a") for _ in range(3)] == [True, True, False]
    assert limiter.hit(limit, "b")
    reset_time, remaining = limiter.get_window_stats(limit, "b")
    assert remaining == 1 and 0 < reset_time - time.time() <= 60
    limiter.clear(limit, "a")
    assert limiter.hit(limit, "a", cost=2)


def test_sliding_window(storage):
    limiter, limit = limits.strategies.SlidingWindowCounterRateLimiter(storage), limits.parse("4/hour")
    with freezegun.freeze_time("2020-01-01 00:59") as clock:
        assert [limiter.hit(limit, "a") for _ in range(6)] == [True] * 4 + [False] * 2
        clock.move_to("2020-01-01 01:30")
        assert limiter.get_window_stats(limit, "a").remaining == 2
        assert [limiter.hit(limit, "a") for _ in range(3)] == [True, True, False]
        limiter.clear(limit, "a")
        assert limiter.hit(limit, "a", cost=4)


def test_storages_without_a_node_share_one(cleanup, new_node):
    first, second = storage_from_string("tidings://diary"), storage_from_string("tidings://diary/")
    assert [first.incr("a", 60), second.incr("a", 60)] == [1, 2]
    cleanup.callback(first._lifecycle.close)
    assert len(new_node("diary").members()) == 2


def test_storage_uses_the_node_of_the_program(new_node):
    storage = storage_from_string("tidings://forum")
    with new_node("forum"):
        pass
    node = new_node("forum", data_dir="elsewhere")
    storage.incr("a", 60)
    assert node.counters.get("a").value == 1


def test_storage_keeps_a_dropped_node_and_follows_its_successor(new_node):
    storage = storage_from_string("tidings://wiki")
    tidings.Node("wiki", data_dir="first")
    gc.collect()
    assert storage.incr("a", 60) == 1 and Path("first/wiki").exists()
    storage._lifecycle.close()
    with new_node("wiki", data_dir="second"):
        assert storage.incr("a", 60) == 1


def test_storage_turns_from_a_closed_node_to_an_open_one(new_node):
    storage = storage_from_string("tidings://mail")
    with new_node("mail"):
        node = new_node("mail", data_dir="elsewhere")
    assert storage.incr("a", 60) == node.counters.get("a").value == 1


def test_storage_replaces_a_closed_node_by_one_with_its_arguments(cleanup, new_node):
    storage = storage_from_string("tidings://chat")
    with new_node("chat", data_dir="elsewhere") as node:
        node.counters.increment("a", 3600)
    assert storage.incr("a", 3600) == 2
    cleanup.callback(storage._lifecycle.close)


def test_storage_stays_with_the_running_node(new_node):
    storage = storage_from_string("tidings://news")
    node = new_node("news").start()
    with new_node("news", data_dir="staging"):
        assert storage.incr("a", 60) == node.counters.get("a").value == 1


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_costs_that_valkey_takes(storage, strategy):
    limiter, limit = limits.strategies.STRATEGIES[strategy](storage), limits.parse("5/100 years")

    def hit_thrice(cost):
        return [limiter.hit(limit, repr(cost), cost=cost) for _ in range(3)]

    for cost in (2, 2.0, 1.5, "2", b"2", " +02 ", "2.0", "0x2"):
        assert hit_thrice(cost) == [True, True, False], cost
    for cost in (5 << 30, 10**30, 1e30, "1e1", "9" * 5000, math.inf, math.nan):
        assert hit_thrice(cost) == [False] * 3, cost
    for cost in (0, -2, "-2", -(10**30), -math.inf):
        assert hit_thrice(cost) == [True] * 3, cost
    assert [limiter.hit(limit, "refund", cost=cost) for cost in (5, -1, 1, 1)] == [True, True, True, False]
    with pytest.raises(ValueError, match="the cost must be a number"):
        limiter.hit(limit, "a", cost="many")


@pytest.mark.parametrize("strategy", STRATEGIES)
@pytest.mark.parametrize("window", ["6 years", "20 years", "100 years", "1000000 years"])
def test_long_windows(storage, strategy, window):
    limiter, limit = limits.strategies.STRATEGIES[strategy](storage), limits.parse(f"9/{window}")
    assert [limiter.hit(limit, "a") for _ in range(10)] == [True] * 9 + [False]
    assert limiter.get_window_stats(limit, "a").remaining == 0


@pytest.mark.parametrize("strategy", STRATEGIES)
@pytest.mark.parametrize("convert", [int, str])
@pytest.mark.parametrize("options", [{}, {"swallow_errors": True}, {"in_memory_fallback_enabled": True}], ids=str)
def test_large_upload_turns_no_limit_off(node, strategy, convert, options):
    app = flask.Flask(__name__)
    storage = {"storage_uri": "tidings://shop", "storage_options": {"node": node}}
    limiter = flask_limiter.Limiter(lambda: "client", app=app, strategy=strategy, **storage, **options)

    @app.post("/upload")
    @limiter.limit("1000000/year", cost=lambda: convert(flask.request.headers["Content-Length"]))
    def upload():
        return "saved"

    @app.post("/login")
    @limiter.limit("1/year")
    def login():
        return "welcome"

    def post(path, length=0):
        return app.test_client().post(path, environ_overrides={"CONTENT_LENGTH": str(length)}).status_code

    assert [post("/login"), post("/login"), post("/upload", 1000)] == [200, 429, 200]
    assert [post("/upload", 5 << 30), post("/upload", 5 << 30), post("/login")] == [429] * 3


def test_check_follows_the_node(storage, node):
    wait_until(storage.check)
    node.close()
    assert not storage.check()
    with pytest.raises(limits.errors.StorageError):
        storage_from_string("tidings://shop", node=node, wrap_exceptions=True).get("a")


@pytest.mark.parametrize(
    ("uri", "options", "error", "words"),
    [
        ("tidings://", {}, ValueError, "as in 'shop'"),
        ("tidings://localhost:6379", {}, ValueError, "as in 'shop'"),
        ("tidings://shop", {"data_dir": "."}, TypeError, "pass that as node"),
        ("tidings://blog", {"node": tidings.Node("shop")}, ValueError, "use tidings://shop"),
    ],
)
def test_bad_settings(uri, options, error, words):
    with pytest.raises(error, match=words):
        storage_from_string(uri, **options)


class Server:
    def __init__(self, cleanup, name, workers):
        write_manual_programs()
        Path("gunicorn.conf.py").write_text(HOOK)
        self.port = free_port()
        self.process = start_group(SERVERS[name].format(workers=workers, port=self.port).split())
        cleanup.callback(kill_group, self.process)

    def workers(self, directory):
        """Returns the IDs of the processes that have announced a node."""
        inodes = {str(path.stat().st_ino) for path in directory.glob("slot-*.address")}
        locks = (line.split() for line in Path("/proc/locks").read_text().splitlines())
        return {int(lock[4]) for lock in locks if lock[3] == "WRITE" and lock[5].rpartition(":")[2] in inodes}

    def count_admitted(self, client, request_count):
        statuses = []
        for _ in range(request_count):
            statuses.append(wait_until(lambda: http_status(self.port, "/login", f"127.1.0.{client}")))
            time.sleep(0.02)
        assert set(statuses) <= {200, 429}
        return statuses.count(200)


@pytest.mark.slow
@pytest.mark.parametrize("worker_count", [4, 8])
@pytest.mark.parametrize("name", SERVERS)
def test_workers_share_a_limit_through_disruptions(cleanup, directory, name, worker_count):
    def wait_for_workers(count, without=frozenset()):
        return wait_until(lambda: len(pids := server.workers(directory)) == count and not pids & without and pids)

    def kill_a_worker():
        os.kill(pid := min(pids), signal.SIGKILL)
        return wait_for_workers(worker_count, {pid})

    def reload():
        server.process.send_signal(signal.SIGHUP)
        return wait_for_workers(worker_count, pids)

    def scale_down():
        for count in reversed(range(2, worker_count)):
            server.process.send_signal(signal.SIGTTOU)
            remaining = wait_for_workers(count)
        return remaining

    def kill_all():
        nonlocal server
        kill_group(server.process)
        wait_until(lambda: not server.workers(directory))
        server = Server(cleanup, name, 2)
        return wait_for_workers(2)

    server = Server(cleanup, name, worker_count)
    pids = wait_for_workers(worker_count)
    admitted = [server.count_admitted(client, 20) for client in range(1, 11)]
    print(f"{name} with {worker_count} workers admitted {admitted}")
    assert set(admitted) <= {5, 6}
    assert [server.count_admitted(client, 5) for client in range(11, 31)] == [5] * 20
    for client, disrupt in enumerate([kill_a_worker, reload, scale_down, kill_all], start=100):
        assert server.count_admitted(client, 4) == 4
        time.sleep(2)
        pids = disrupt()
        assert server.count_admitted(client, 8) in (1, 2), disrupt.__name__
