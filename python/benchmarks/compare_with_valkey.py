"""Compares the installed package with redis-py and Valkey, in one run. Needs Linux, and `valkey-server` in PATH.

Each system has three processes: a sender, a receiver and an idle one. Valkey syncs every write, as Tidings does.
"""

from __future__ import annotations

import multiprocessing
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from multiprocessing.connection import Connection
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from limits.storage import Storage

ROUNDS = 5
LATENCY_SAMPLES = 100
# The seconds between two timed operations.
PAUSES = {"write": 0.05, "publish": 0.05, "publish often": 0.01, "publish very often": 0.001}
READS = 20_000
HITS = 10_000
CLIENTS = 1_000
MESSAGES = 20_000


class TidingsClient:
    def __init__(self, directory: str, port: int) -> None:
        import tidings

        self.node = tidings.Node("benchmark", data_dir=directory).start()
        self.get = self.node.get
        self.set = self.node.set
        self.publish = self.node.publish

    def storage(self) -> Storage:
        from tidings.limits import TidingsStorage

        return TidingsStorage("tidings://benchmark", node=self.node)

    def changes(self) -> Iterator[bytes]:
        watch = self.node.watch("key")
        watch.get()
        return (keys["key"] for keys in watch)

    def messages(self) -> Iterator[bytes]:
        return (getattr(item, "value", b"gap") for item in self.node.subscribe("topic"))


class ValkeyClient:
    def __init__(self, directory: str, port: int) -> None:
        import redis

        self.redis = redis.Redis("127.0.0.1", port)
        self.get = self.redis.get
        self.publish = self.redis.publish
        self.port = port

    def storage(self) -> Storage:
        from limits.storage import RedisStorage

        return RedisStorage(f"redis://127.0.0.1:{self.port}")

    def set(self, key: str, value: bytes) -> None:
        # The notification carries the value, which saves the watcher a round trip.
        pipeline = self.redis.pipeline()
        pipeline.set(key, value)
        pipeline.publish("changes", value)
        pipeline.execute()

    def changes(self) -> Iterator[bytes]:
        return self.messages("changes")

    def messages(self, channel: str = "topic") -> Iterator[bytes]:
        subscription = self.redis.pubsub()
        subscription.subscribe(channel)
        subscription.get_message(timeout=10)
        return (message["data"] for message in subscription.listen())  # type: ignore[no-untyped-call]


def private_mib() -> float:
    return int(Path("/proc/self/status").read_text().partition("RssAnon:")[2].split()[0]) / 1024


def timestamp() -> bytes:
    return (b"%f" % time.monotonic()).ljust(64)


def work(kind: type[TidingsClient | ValkeyClient], directory: str, port: int, pipe: Connection) -> None:
    """Runs the tasks that arrive on `pipe`, and replies with one figure for each."""
    memory_before = private_mib()
    started_at = time.monotonic()
    client = kind(directory, port)
    pipe.send(time.monotonic() - started_at)
    client.set("key", timestamp())
    while task := pipe.recv():
        started_at = time.monotonic()
        figure = 0.0
        if task == "read":
            for _ in range(READS):
                client.get("key")
            figure = (time.monotonic() - started_at) / READS
        elif task == "hit":
            figure = time_hits(client.storage())
        elif task in PAUSES:
            for _ in range(LATENCY_SAMPLES):
                client.set("key", timestamp()) if task == "write" else client.publish("topic", timestamp())
                time.sleep(PAUSES[task])
            client.set("key", b"end") if task == "write" else client.publish("topic", b"end")
        elif task == "flood":
            for _ in range(MESSAGES):
                client.publish("topic", timestamp())
            client.publish("topic", b"end")
        elif task == "memory":
            figure = private_mib() - memory_before
        else:
            figure = receive(client.changes() if task == "receive write" else client.messages(), task, pipe)
        pipe.send(figure)


def time_hits(storage: Storage) -> float:
    """Returns the mean time of a hit on a fixed window."""
    import limits

    limiter, limit = limits.strategies.FixedWindowRateLimiter(storage), limits.parse("5/minute")
    limiter.hit(limit, "first")
    started_at = time.monotonic()
    for number in range(HITS):
        limiter.hit(limit, str(number % CLIENTS))
    return (time.monotonic() - started_at) / HITS


def receive(items: Iterator[bytes], task: str, pipe: Connection) -> float:
    """Returns the median delay, or for a flood, the number of messages that arrived each second."""
    pipe.send(0.0)
    started_at = time.monotonic()
    delays = [time.monotonic() - float(item) for item in iter(items.__next__, b"end") if item != b"gap"]
    return len(delays) / (time.monotonic() - started_at) if task == "receive flood" else statistics.median(delays)


def measure(kind: type[TidingsClient | ValkeyClient], directory: str, port: int) -> dict[str, float]:
    context = multiprocessing.get_context("spawn")
    pipes = []
    processes = []
    start_times = []
    for _ in range(3):
        pipe, child_pipe = context.Pipe()
        processes.append(context.Process(target=work, args=(kind, directory, port, child_pipe), daemon=True))
        processes[-1].start()
        child_pipe.close()
        start_times.append(pipe.recv())
        pipes.append(pipe)
    sender, receiver, _ = pipes

    def ask(pipe: Connection, task: str) -> float:
        pipe.send(task)
        return float(pipe.recv())

    def transfer(task: str) -> float:
        ask(receiver, f"receive {task}")
        ask(sender, task)
        return float(receiver.recv())

    # Let all three finish their first write.
    for pipe in pipes:
        ask(pipe, "memory")
    time.sleep(1)
    figures = {
        "Import and first start, ms": 1e3 * start_times[0],
        "Read, µs": 1e6 * ask(sender, "read"),
        "Durable write to a watcher, ms": 1e3 * transfer("write"),
        "Message to a subscriber, ms": 1e3 * transfer("publish"),
        "The same with messages 10 ms apart, ms": 1e3 * transfer("publish often"),
        "The same with messages 1 ms apart, ms": 1e3 * transfer("publish very often"),
        "Added private memory, MiB": max(ask(pipe, "memory") for pipe in pipes),
        "Messages a second": transfer("flood"),
        "The same memory after that flood, MiB": max(ask(pipe, "memory") for pipe in pipes),
        "Hit on a client's limit, µs": 1e6 * ask(sender, "hit"),
    }
    for pipe, process in zip(pipes, processes, strict=True):
        pipe.send(None)
        process.join()
    return figures


def main() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    rounds = []
    with tempfile.TemporaryDirectory() as directory:
        options = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always".split()
        with subprocess.Popen(["valkey-server", *options], cwd=directory, stdout=subprocess.DEVNULL) as server:
            try:
                for number in range(ROUNDS):
                    print(f"round {number + 1} of {ROUNDS}", file=sys.stderr)
                    rounds.append(
                        [measure(kind, f"{directory}/{number}", port) for kind in (TidingsClient, ValkeyClient)]
                    )
            finally:
                server.terminate()
    print("| Measure | Tidings | redis-py and Valkey | Ratio |\n|---|--:|--:|--:|")
    for name in rounds[0][0]:
        ours, theirs = (statistics.median(figures[index][name] for figures in rounds) for index in (0, 1))
        print(f"| {name} | {ours:,.2f} | {theirs:,.2f} | {ours / theirs:.3g} |")


if __name__ == "__main__":
    main()
