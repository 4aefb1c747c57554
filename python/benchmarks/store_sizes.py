"""Times each interface of the shared keys beside 100, 10,000 and 100,000 keys, next to Consul or Valkey.

Needs `consul` and `valkey-server` in PATH. One agent and one Consul server save to the same disk. HTTP requests go one
at a time over a plain socket, so that no client library is measured.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import redis
from agent_counters import PATIENCE, start, start_valkey

import tidings

SIZES = (100, 10_000, 100_000)
FOLDER_LEN = 100
WATCHERS = 500
VALUE = b"v" * 500
# The seconds that a server gets to finish its work, or to take in a blocking query.
PAUSE = 0.02
START_WORKER = """
import json, sys, time
started_at = time.perf_counter()
import tidings
tidings.Node("bench", **json.loads(sys.argv[1])).get("app/000")
print(time.perf_counter() - started_at)
"""

Times = dict[str, float]


class HttpConnection:
    def __init__(self, stack: ExitStack, port: int) -> None:
        self.socket = stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=PATIENCE))
        self.reader = self.socket.makefile("rb", 1 << 18)
        stack.enter_context(self.reader)
        self.index = ""

    def send(self, line: str, body: bytes = b"") -> None:
        self.socket.sendall(
            f"{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
        )

    def receive(self) -> bytes:
        status = self.reader.readline()
        headers = dict(line.rstrip().lower().partition(b": ")[::2] for line in iter(self.reader.readline, b"\r\n"))
        self.index = headers.get(b"x-consul-index", b"").decode()
        if b"content-length" in headers:
            body = self.reader.read(int(headers[b"content-length"]))
        else:
            chunks = []
            while length := int(self.reader.readline(), 16):
                chunks.append(self.reader.read(length + 2)[:-2])
            self.reader.readline()
            body = b"".join(chunks)
        if b" 200 " not in status:
            raise ConnectionError(f"{status!r}: {body!r}")
        return body

    def request(self, line: str, body: bytes = b"") -> bytes:
        self.send(line, body)
        return self.receive()


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def median_time(action: Callable[[], object], count: int, prepare: Callable[[], object] = lambda: None) -> float:
    times = []
    for _ in range(count):
        prepare()
        started_at = time.perf_counter()
        action()
        times.append(time.perf_counter() - started_at)
    return statistics.median(times)


def time_read(http: HttpConnection, path: str, expected_keys: int) -> float:
    if (count := http.request(f"GET {path}").count(b'"app/')) != expected_keys:
        sys.exit(f"{path} has {count} keys")
    return median_time(lambda: http.request(f"GET {path}"), 1_000)


def time_consul_api(stack: ExitStack, port: int, watch_command: list[str]) -> Times:
    writer, watcher = HttpConnection(stack, port), HttpConnection(stack, port)
    times = {
        "Consul's API: a read": time_read(writer, "/v1/kv/app/000", 1),
        "Consul's API: `recurse` of 100 keys": time_read(writer, "/v1/kv/app/?recurse", FOLDER_LEN),
        "Consul's API: `keys` of 100 keys": time_read(writer, "/v1/kv/app/?keys", FOLDER_LEN),
        "Consul's API: `separator` at the root": time_read(writer, "/v1/kv/?keys&separator=/", 1),
    }

    def write(key: str, then: Callable[[], object]) -> None:
        writer.send(f"PUT /v1/kv/{key}", os.urandom(len(VALUE) // 2).hex().encode())
        then()
        writer.receive()

    def block() -> None:
        watcher.send(f"GET /v1/kv/app/?recurse&index={watcher.index}")
        time.sleep(PAUSE)

    watcher.request("GET /v1/kv/app/?recurse")
    times["Consul's API: a write until a blocking query has 100 keys"] = median_time(
        lambda: write("app/000", watcher.receive), 100, block
    )
    with ExitStack() as watchers:
        handler = start(watchers, watch_command, subprocess.PIPE).stdout
        assert handler
        handler.readline()
        times["A write until `watch --exec` runs with 100 keys"] = median_time(
            lambda: write("app/000", handler.readline), 20, lambda: time.sleep(15 * PAUSE)
        )
    with ExitStack() as watchers:
        for number in range(WATCHERS):
            path = f"/v1/kv/app/{number % FOLDER_LEN:03}?recurse"
            writer.request(f"GET {path}")
            HttpConnection(watchers, port).send(f"GET {path}&index={writer.index}")
        times["A write beside 500 watchers of other prefixes"] = median_time(lambda: write("other", lambda: None), 300)
    return times


def start_consul(stack: ExitStack, directory: Path) -> tuple[int, HttpConnection]:
    port = free_port()
    config = {
        "server": True,
        "bootstrap": True,
        "bind_addr": "127.0.0.1",
        "disable_update_check": True,
        "data_dir": str(directory / "consul"),
        "ports": {"http": port, "server": free_port(), "serf_lan": free_port(), "serf_wan": -1, "dns": -1},
        "limits": {"http_max_conns_per_client": 2 * WATCHERS},
    }
    (directory / "consul.json").write_text(json.dumps(config))
    server = start(stack, ["consul", "agent", f"-config-file={directory}/consul.json"], subprocess.DEVNULL)
    while server.poll() is None:
        with suppress(ConnectionError):
            HttpConnection(stack, port).request("PUT /v1/kv/other")
            break
        time.sleep(PAUSE)
    return port, HttpConnection(stack, port)


def encode_transactions(names: list[str]) -> list[bytes]:
    """Returns requests with 64 operations each, which is Consul's limit."""
    value = base64.b64encode(VALUE).decode()
    operations = [{"KV": {"Verb": "set", "Key": name, "Value": value}} for name in names]
    return [json.dumps(operations[first : first + 64]).encode() for first in range(0, len(names), 64)]


def measure_consul(directory: Path, names: list[str]) -> Times:
    with ExitStack() as stack:
        port, http = start_consul(stack, directory)
        for transaction in encode_transactions(names):
            http.request("PUT /v1/txn", transaction)
        watch = f"consul watch -http-addr=127.0.0.1:{port} -type=keyprefix -prefix=app/ echo".split()
        times = time_consul_api(stack, port, watch)
        return times | {
            "A read": times["Consul's API: a read"],
            "A listing of 100 keys": times["Consul's API: `recurse` of 100 keys"],
            "The metrics": median_time(lambda: http.request("GET /v1/agent/metrics"), 300),
            "The status": median_time(lambda: http.request("GET /v1/agent/self"), 300),
        }


def measure_valkey(directory: Path, names: list[str]) -> Times:
    with ExitStack() as stack:
        client = redis.Redis("127.0.0.1", start_valkey(stack, directory).socket.getpeername()[1])
        client.config_set("appendfsync", "always")
        client.mset(dict.fromkeys(names, VALUE))
        # A hash is the fastest way to read a folder.
        client.hset("app", mapping=dict.fromkeys(names[:FOLDER_LEN], VALUE))
        subscription = client.pubsub()
        subscription.subscribe("app")
        subscription.get_message(timeout=PATIENCE)

        def write_and_watch() -> None:
            pipeline = client.pipeline()
            pipeline.hset("app", "app/000", os.urandom(8).hex())
            pipeline.publish("app", "")
            pipeline.execute()
            subscription.get_message(timeout=PATIENCE)
            client.hgetall("app")

        return {
            "Python: `get`": median_time(lambda: client.get("app/000"), 5_000),
            "Python: `get_prefix` of 100 keys": median_time(lambda: client.hgetall("app"), 1_000),
            "Python: a write until `watch` has 100 keys": median_time(write_and_watch, 100, lambda: time.sleep(PAUSE)),
        }


def measure_python(directory: Path, seed: str) -> Times:
    key = (directory / "key").read_text()
    listen = f"127.0.0.2:{free_port()}"
    with tidings.Node("bench", data_dir=directory, listen=listen, seeds=[seed], key=key) as node:
        changes = node.watch("app/")
        changes.get()

        def write_and_watch() -> None:
            node.set("app/000", os.urandom(8).hex())
            changes.get()

        times = {
            "Python: `get`": median_time(lambda: node.get("app/000"), 5_000),
            "Python: `get_prefix` of 100 keys": median_time(lambda: node.get_prefix("app/"), 1_000),
            "Python: a write until `watch` has 100 keys": median_time(write_and_watch, 100, lambda: time.sleep(PAUSE)),
        }
    settings = json.dumps({"data_dir": str(directory), "listen": listen, "seeds": [seed], "key": key})
    starts = [float(subprocess.check_output([sys.executable, "-c", START_WORKER, settings])) for _ in range(5)]
    return times | {"Python: a host's first worker starts with a saved copy, and joins": statistics.median(starts)}


def measure_tidings(program: Path, directory: Path, names: list[str]) -> Times:
    with ExitStack() as stack:
        (directory / "key").touch(0o600)
        (directory / "key").write_bytes(subprocess.check_output([program, "keyring", "generate"]))
        api_port, consul_port = free_port(), free_port()
        flags = f"--name agent --cluster bench --key-file {directory}/key --data-dir {directory}/agent --consul-kv on"
        flags += f" --listen 127.0.0.1:0 --api 127.0.0.1:{api_port} --consul 127.0.0.1:{consul_port}"
        output = start(stack, [str(program), "agent", *flags.split()], subprocess.PIPE).stdout
        assert output
        address = json.loads(output.readline())["gossip"]
        http = HttpConnection(stack, api_port)
        keys = [{"key": name, "value": VALUE.decode()} for name in [*names, "other"]]
        http.request("POST /v1/shared", json.dumps({"keys": keys}).encode())
        times = {
            "A read": time_read(http, "/v1/shared/app/000", 1),
            "A listing of 100 keys": time_read(http, "/v1/shared?prefix=app/", FOLDER_LEN),
            "The status": median_time(lambda: http.request("GET /v1/status"), 300),
            "The metrics": median_time(lambda: http.request("GET /metrics"), 300),
        }
        watch = f"{program} shared watch app/ --exec echo --api 127.0.0.1:{api_port}".split()
        return times | time_consul_api(stack, consul_port, watch) | measure_python(directory, address)


def format_time(seconds: float) -> str:
    return f"{1e6 * seconds:.3g} µs" if seconds < 0.000_999_5 else f"{float(f'{1e3 * seconds:.3g}'):,g} ms"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("agent", type=Path, help="the agent's executable, such as target/release/tidings")
    program = parser.parse_args().agent.resolve()
    results = []
    for size in SIZES:
        names = [f"app/{number:03}" for number in range(FOLDER_LEN)]
        names += [f"bulk/{number % 1_000}/{number}" for number in range(max(1, size - FOLDER_LEN))]
        with tempfile.TemporaryDirectory() as path:
            directory = Path(path)
            peers = measure_consul(directory, names) | measure_valkey(directory, names)
            results.append((measure_tidings(program, directory, names), peers))
    print("| Operation | " + " | ".join(f"{size:,} keys" for size in SIZES) + " |\n|---|--:|--:|--:|")
    for name in results[0][0]:
        cells = [
            format_time(ours[name]) + (f" ({ours[name] / peers[name]:.2g})" if name in peers else "")
            for ours, peers in results
        ]
        print(f"| {name} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
