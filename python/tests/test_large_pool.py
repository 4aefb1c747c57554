"""Many workers under load, and workers beside a large store."""

import collections
import contextlib
import itertools
import os
import signal
import sys
import threading
import time
from pathlib import Path

import pytest
from harness import free_port, http_status, kill_group, start_group, wait_until

pytestmark = pytest.mark.slow

LOAD = """
import limits, random, threading, time, tidings.limits
node.start(120)
limiter = limits.strategies.FixedWindowRateLimiter(limits.storage.storage_from_string("tidings://shop"))

def load():
    while True:
        time.sleep(random.expovariate(300 / 16))
        limiter.hit(limits.parse("100/minute"), str(random.randrange(2000)))

threading.Thread(target=load, daemon=True).start()
"""
APPLICATION = """
import pathlib, sys
sys.path.insert(0, pathlib.Path("package").read_text())
import tidings

node = tidings.Node("shop")

def wsgi(environ, start_response):
    count = node.counters.increment(environ["PATH_INFO"], 3600).value
    status = "200 OK" if node.get("keys/7") and count else "500 Missing"
    start_response(status, [])
    return []
"""


def test_sixteen_workers_admit_exactly_the_limit_under_load(new_worker):
    workers = [new_worker() for _ in range(16)]
    for worker in workers:
        worker.send(LOAD)
    for worker in workers:
        worker.receive()
    wait_until(lambda: all(worker.run("len(node.members())") == 16 for worker in workers))

    def admitted(client, limit, hits):
        count = 0
        for worker in itertools.islice(itertools.cycle(workers), hits):
            count += worker.run(f"limiter.hit(limits.parse('{limit}/hour'), '{client}')")
            time.sleep(0.005)
        return count

    fives = [admitted(client, 5, 32) for client in range(20)]
    hundreds = [admitted(client, 100, 200) for client in range(5)]
    counts = [fives, hundreds, admitted(0, 10_000, 10_200)]
    print(counts)
    assert counts == [[5] * 20, [100] * 5, 10_000]


class Gunicorn:
    def __init__(self, cleanup):
        self.cleanup = cleanup
        self.port = free_port()
        Path("app.py").write_text(APPLICATION)

    def start(self):
        self.process = start_group(f"gunicorn --workers 8 --bind 127.0.0.1:{self.port} app:wsgi".split())
        self.cleanup.callback(kill_group, self.process)

    def workers(self):
        return set(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split())

    def reload(self):
        old_workers = self.workers()
        self.process.send_signal(signal.SIGHUP)
        wait_until(lambda: old_workers.isdisjoint(self.workers()))

    def stop(self):
        self.process.terminate()
        self.process.wait()


@pytest.fixture
def statuses(cleanup):
    """Returns a function that starts eight clients, and returns the live count of their responses."""
    stop = threading.Event()
    cleanup.callback(stop.set)

    def start(port):
        counts = collections.Counter()
        lock = threading.Lock()

        def send():
            while not stop.wait(0.05):
                status = http_status(port, "/load")
                with lock:
                    counts[status] += 1

        for _ in range(8):
            threading.Thread(target=send, daemon=True).start()
        return counts

    return start


def wait_for_eight_workers(server):
    """Waits until each worker has a node with a saved store."""

    def slots():
        # A worker may close a file, or exit, at any moment.
        with contextlib.suppress(OSError):
            paths = [path for pid in server.workers() for path in Path(f"/proc/{pid}/fd").glob("*")]
            return [path for path in map(os.path.realpath, paths) if path.endswith("/store/lock")]
        return []

    wait_until(lambda: len(slots()) == 8)


def test_pool_beside_a_large_store_is_reloaded_restarted_and_shrunk(cleanup, new_node, directory, statuses):
    Path("package").write_text("")
    with new_node() as node:
        node.set_many({f"keys/{number}": bytes(400) for number in range(100_000)})
    server = Gunicorn(cleanup)
    server.start()
    counts = statuses(server.port)
    for step in (server.reload, server.reload, lambda: (server.stop(), server.start()), lambda: None):
        wait_for_eight_workers(server)
        step()
    for count in range(7, 1, -1):
        server.process.send_signal(signal.SIGTTOU)
        wait_until(lambda count=count: len(server.workers()) == count)
    print(counts)
    assert counts[200] > 100
    assert counts.keys() <= {200, None}

    with new_node() as node:
        node.delete_prefix("keys/", timeout=60)
    deleted_at = time.monotonic()

    def size():
        return sum(
            (Path(parent) / name).stat().st_size
            for parent, _, names in os.walk(directory)
            for name in names
            if (Path(parent) / name).exists()
        )

    wait_until(lambda: size() < 2 * 10 * 2**20)
    print(f"{size() / 2**20:.1f} MiB after {time.monotonic() - deleted_at:.0f} s")


def test_reload_from_the_last_release_keeps_keys_and_counts(cleanup, new_node, directory):
    Path("package").write_text(os.environ["RELEASED_PACKAGE"])
    fill = "import app; [app.node.set(f'keys/{number}', str(number)) for number in range(1000)]"
    server = Gunicorn(cleanup)
    assert start_group([sys.executable, "-c", fill]).wait() == 0
    server.start()
    hits = 0

    def hit():
        nonlocal hits
        status = http_status(server.port, "/client")
        assert status in (200, None)
        hits += status == 200

    # All eight workers start only if several requests wait at once.
    background = [threading.Thread(target=lambda: [http_status(server.port, "/") for _ in range(50)]) for _ in range(8)]
    wait_until(lambda: hit() or hits >= 50)
    for thread in background:
        thread.start()
    Path("package").write_text("")
    server.reload()
    wait_until(lambda: hit() or hits >= 100)
    for thread in background:
        thread.join()
    server.stop()
    node = new_node()
    assert node.get_prefix() == {f"keys/{number}": b"%d" % number for number in range(1000)}
    assert node.counters.get("/client").value == hits
    assert len(list(directory.glob("slot-*/shared-*"))) == 1
