"""Measures what a service pays in all its processes, next to Valkey. Needs Linux, and `valkey-server` in PATH.

    python python/benchmarks/total_cost.py [counting] [hosts] [restart] [watch]

Valkey's figures include its server, which saves once a second.
"""

from __future__ import annotations

import multiprocessing
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import limits
import redis

import tidings.limits

HITS_PER_SECOND = 300
CLIENTS = 2_000
COUNTING_SECONDS = 30
STORE_KEYS = 100_000
WATCHED_KEYS = 50_000
CHANGES = 40
VALUE = bytes(400)
FIRST_PORT = 19_400

Settings = dict[str, Any]


def read_status(pid: int | str, file: str, field: str) -> int:
    return int(Path(f"/proc/{pid}/{file}").read_text().partition(f"{field}:")[2].split()[0])


class Worker:
    """Runs in a process of its own. `settings` are the arguments of a node, or else have Valkey's port."""

    def __init__(self, settings: Settings) -> None:
        self.port = settings.get("port")
        if self.port:
            self.valkey = redis.Redis("127.0.0.1", self.port)
        else:
            self.node = tidings.Node("benchmark", **settings).start(timeout=120)

    def count(self, limit: str, hits_per_second: float, seconds: float) -> float:
        """Hits at random moments, and returns the processor time."""
        storage = limits.storage.storage_from_string(
            f"redis://127.0.0.1:{self.port}" if self.port else "tidings://benchmark"
        )
        assert isinstance(storage, limits.storage.Storage)
        limiter, item = limits.strategies.FixedWindowRateLimiter(storage), limits.parse(limit)
        used_before = time.process_time()
        due_at = time.monotonic()
        ends_at = due_at + seconds
        while (due_at := due_at + random.expovariate(hits_per_second)) < ends_at:
            time.sleep(max(0, due_at - time.monotonic()))
            limiter.hit(item, str(random.randrange(CLIENTS)))
        time.sleep(max(0, ends_at - time.monotonic()))
        return time.process_time() - used_before

    def fill(self, count: int) -> None:
        values = {f"keys/{number}": VALUE for number in range(count)}
        if self.port:
            self.valkey.mset(values)
        else:
            self.node.set_many(values, timeout=120)

    def wait_for_keys(self, count: int) -> None:
        while not (self.valkey if self.port else self.node).get(f"keys/{count - 1}"):
            time.sleep(0.1)

    def footprint(self) -> tuple[int, int]:
        """Returns the bytes that this process has read from files, and its private memory."""
        return read_status("self", "io", "rchar"), read_status("self", "status", "RssAnon") << 10

    def change(self, first_number: int) -> None:
        for number in range(first_number, first_number + CHANGES):
            time.sleep(0.1)
            key, value = f"keys/{number}", b"changed"
            if self.port:
                pipeline = self.valkey.pipeline()
                pipeline.set(key, value)
                pipeline.publish("changes", key)
                pipeline.execute()
            else:
                self.node.set(key, value)

    def subscribe(self) -> None:
        self.states = self._valkey_states() if self.port else iter(self.node.watch("keys/"))
        next(self.states)

    def follow(self, last_key: str) -> float:
        """Keeps a dictionary of all keys until `last_key` has changed, and returns the processor time."""
        used_before = time.process_time()
        while next(self.states).get(last_key) != b"changed":
            pass
        return time.process_time() - used_before

    def _valkey_states(self) -> Iterator[dict[str, Any]]:
        subscription: Any = self.valkey.pubsub(ignore_subscribe_messages=True)
        subscription.subscribe("changes")
        keys: dict[str, Any] = {}
        yield keys
        for message in subscription.listen():
            keys[message["data"].decode()] = self.valkey.get(message["data"])
            yield keys

    def processor_time(self) -> float:
        return time.process_time()


def serve(settings: Settings, pipe: Connection) -> None:
    worker = Worker(settings)
    while call := pipe.recv():
        pipe.send(getattr(worker, call[0])(*call[1:]))


@contextmanager
def workers(all_settings: list[Settings]) -> Iterator[list[Connection]]:
    context = multiprocessing.get_context("spawn")
    ends = [context.Pipe() for _ in all_settings]
    processes = [
        context.Process(target=serve, args=(settings, child), daemon=True)
        for settings, (_, child) in zip(all_settings, ends, strict=True)
    ]
    for process, (_, child) in zip(processes, ends, strict=True):
        process.start()
        child.close()
    pipes = [pipe for pipe, _ in ends]
    ask(pipes, "processor_time")
    yield pipes
    for pipe in pipes:
        pipe.send(None)
    for process in processes:
        process.join()


def ask(pipes: list[Connection], *call: object) -> list[Any]:
    for pipe in pipes:
        pipe.send(call)
    return [pipe.recv() for pipe in pipes]


class Valkey:
    def __init__(self, directory: str, cleanup: ExitStack) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.settings = {"port": listener.getsockname()[1]}
        options = f"--bind 127.0.0.1 --port {self.settings['port']} --appendonly yes".split()
        self.process = subprocess.Popen(["valkey-server", *options], cwd=directory, stdout=subprocess.DEVNULL)
        cleanup.callback(self.stop)
        while True:
            try:
                self.processor_time()
                return
            except redis.ConnectionError:
                time.sleep(0.1)

    def processor_time(self) -> float:
        usage: Any = redis.Redis("127.0.0.1", self.settings["port"]).info("cpu")
        return float(usage["used_cpu_sys"] + usage["used_cpu_user"])

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait()


def print_row(name: str, ours: float, theirs: float) -> None:
    print(f"| {name} | {ours:,.3g} | {theirs:,.3g} | {ours / theirs:.2g} |", flush=True)


def host_settings(directory: str, hosts: int, workers_per_host: int) -> list[Settings]:
    if hosts == 1:
        return [{"data_dir": directory}] * workers_per_host
    addresses = [f"127.0.0.{host + 1}:{FIRST_PORT}" for host in range(hosts)]
    shared = {"seeds": addresses, "key": "A" * 43 + "="}
    return [{"data_dir": f"{directory}/{address}", "listen": address, **shared} for address in addresses] * (
        workers_per_host
    )


def compare_counting(hosts: int, workers_per_host: int, limit: str) -> None:
    def cores(all_settings: list[Settings], server_time: Callable[[], float]) -> float:
        rate = HITS_PER_SECOND / len(all_settings)
        with workers(all_settings) as pipes:
            ask(pipes, "count", limit, rate, 10)
            server_before = server_time()
            used = sum(ask(pipes, "count", limit, rate, COUNTING_SECONDS))
            return float(used + server_time() - server_before) / COUNTING_SECONDS

    with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
        ours = cores(host_settings(directory, hosts, workers_per_host), lambda: 0)
        valkey = Valkey(directory, cleanup)
        theirs = cores([valkey.settings] * hosts * workers_per_host, valkey.processor_time)
    print_row(f"Cores for `{limit}`, {hosts} × {workers_per_host} workers", ours, theirs)


def counting() -> None:
    compare_counting(1, 16, "100/minute")
    compare_counting(1, 16, "5/minute")


def hosts() -> None:
    for count, workers_per_host in ((1, 4), (2, 16), (4, 16)):
        compare_counting(count, workers_per_host, "100/minute")


def restart() -> None:
    def fill(settings: Settings) -> None:
        with workers([settings] * 8) as pipes:
            ask(pipes[:1], "fill", STORE_KEYS)
            ask(pipes, "wait_for_keys", STORE_KEYS)
            time.sleep(5)

    def footprints(settings: Settings) -> tuple[float, float, float]:
        with workers([settings] * 8) as pipes:
            ask(pipes, "wait_for_keys", STORE_KEYS)
            time.sleep(5)
            read, memory = zip(*ask(pipes, "footprint"), strict=True)
            return sum(read), max(memory), sum(memory)

    with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
        fill({"data_dir": directory})
        ours = footprints({"data_dir": directory})
        valkey = Valkey(directory, cleanup)
        fill(valkey.settings)
        valkey.stop()
        valkey = Valkey(directory, cleanup)
        read, memory, all_memory = footprints(valkey.settings)
        read += read_status(valkey.process.pid, "io", "rchar")
        all_memory += read_status(valkey.process.pid, "status", "RssAnon") << 10
    names = ("MiB read when eight workers restart", "MiB of the largest worker", "MiB of all processes")
    for name, our_bytes, their_bytes in zip(names, ours, (read, memory, all_memory), strict=True):
        print_row(name, our_bytes / 2**20, their_bytes / 2**20)


def watch() -> None:
    def milliseconds(settings: Settings, server_time: Callable[[], float]) -> list[float]:
        """Returns the time for each changed key, and for each new one."""
        figures = []
        with workers([settings] * 2) as (writer, watcher):
            ask([writer], "fill", WATCHED_KEYS)
            ask([watcher], "wait_for_keys", WATCHED_KEYS)
            ask([watcher], "subscribe")
            time.sleep(3)
            for first_number in (0, WATCHED_KEYS):
                used_before = ask([writer], "processor_time")[0] + server_time()
                watcher.send(("follow", f"keys/{first_number + CHANGES - 1}"))
                ask([writer], "change", first_number)
                used = watcher.recv() + ask([writer], "processor_time")[0] + server_time() - used_before
                figures.append(1e3 * used / CHANGES)
        return figures

    with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
        ours = milliseconds({"data_dir": directory}, lambda: 0)
        valkey = Valkey(directory, cleanup)
        theirs = milliseconds(valkey.settings, valkey.processor_time)
    for name, our_time, their_time in zip(("changed", "new"), ours, theirs, strict=True):
        print_row(f"Processor time for a {name} key under a watch, ms", our_time, their_time)


def main() -> None:
    parts = {part.__name__: part for part in (counting, hosts, restart, watch)}
    print("| Measure | Tidings | redis-py and Valkey | Ratio |\n|---|--:|--:|--:|")
    for name in sys.argv[1:] or parts:
        parts[name]()


if __name__ == "__main__":
    main()
