"""Times an increment over HTTP beside a read of a key and Valkey's `INCR`, and verifies every count.

Needs `valkey-server` in PATH. All requests go one at a time over a plain socket, so that no client library is measured.
"""

from __future__ import annotations

import argparse
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path

CLIENT_COUNTS = (100, 40_000)
# Each of two agents gets this many increments. It is a multiple of every number of clients.
INCREMENTS_PER_AGENT = 40_000
READS_PER_AGENT = 10_000
PATIENCE = 300


class Connection:
    def __init__(self, stack: ExitStack, port: int) -> None:
        self.socket = stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=PATIENCE))

    def exchange(self, request: bytes, ending: bytes) -> bytes:
        self.socket.sendall(request)
        response = b""
        while not response.endswith(ending):
            if not (chunk := self.socket.recv(4096)):
                sys.exit(f"the server closed the connection after {request!r}")
            response += chunk
        return response


class Agent:
    def __init__(self, stack: ExitStack, program: Path, directory: Path, name: str, seed: Agent | None) -> None:
        self.program = program
        self.name = name
        flags = ["--name", name, "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0", "--data-dir", str(directory / name)]
        flags += ["--key-file", str(directory / "key"), *(["--seed", seed.address] if seed else [])]
        self.process = start(stack, [str(program), "agent", *flags], subprocess.PIPE)
        assert self.process.stdout
        ready = json.loads(self.process.stdout.readline())
        self.address: str = ready["gossip"]
        self.api: str = ready["api"]
        self.run("wait", "--ready")
        self.connection = Connection(stack, int(self.api.rpartition(":")[2]))

    def run(self, *arguments: str) -> None:
        subprocess.run([self.program, *arguments, "--api", self.api], check=True, stdout=subprocess.DEVNULL, env={})

    def request(self, line: bytes) -> bytes:
        response = self.connection.exchange(line + b" HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n", b"}")
        if not response.startswith(b"HTTP/1.1 200"):
            sys.exit(f"{self.name} answered {line!r} with {response!r}")
        return response.partition(b"\r\n\r\n")[2]

    def count(self, client: int) -> int:
        return int(json.loads(self.request(b"GET /v1/counters/login/%d" % client))["value"])

    def verify(self, clients: int, expected: int) -> None:
        """Waits until every counter has the `expected` value, and exits if one exceeds it or stays below."""
        started_at = time.monotonic()
        for client in range(clients):
            while (value := self.count(client)) != expected:
                if value > expected or time.monotonic() - started_at > PATIENCE:
                    sys.exit(f"{self.name} counts {value} for client {client}, instead of {expected}")
                time.sleep(0.1)
        print(f"{self.name} has all {clients:,} counts after {time.monotonic() - started_at:.1f} s", file=sys.stderr)


def start(stack: ExitStack, command: list[str], stdout: int) -> subprocess.Popen[bytes]:
    environment = {"PATH": os.environ["PATH"], "TIDINGS_LOG": "warn"}
    process = stack.enter_context(subprocess.Popen(command, stdout=stdout, env=environment))
    stack.callback(process.kill)
    return process


def start_valkey(stack: ExitStack, directory: Path) -> Connection:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    # Like an agent, Valkey saves its changes about once a second.
    options = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync everysec".split()
    server = start(stack, ["valkey-server", *options, "--dir", str(directory)], subprocess.DEVNULL)
    while server.poll() is None:
        try:
            return Connection(stack, port)
        except ConnectionRefusedError:
            time.sleep(0.05)
    sys.exit("valkey-server has exited")


def time_each(send: Callable[[bytes], object], requests: Iterable[bytes]) -> list[float]:
    times = []
    for request in requests:
        started_at = time.perf_counter()
        send(request)
        times.append(time.perf_counter() - started_at)
    return times


def time_valkey(directory: Path, sequence: list[int], clients: int) -> list[float]:
    with ExitStack() as stack:
        connection = start_valkey(stack, directory)

        def send(command: bytes) -> bytes:
            return connection.exchange(command, b"\r\n")

        times = time_each(send, (b"INCR login/%d\r\n" % client for client in sequence))
        for client in range(clients):
            if (reply := send(b"INCRBY login/%d 0\r\n" % client)) != b":%d\r\n" % (len(sequence) // clients):
                sys.exit(f"Valkey has {reply!r} for client {client}")
        return times


def measure(program: Path, clients: int) -> tuple[list[float], list[float], list[float]]:
    """Returns the times of the increments, of the reads, and of Valkey's increments."""
    sequence = [number % clients for number in range(INCREMENTS_PER_AGENT)]
    expected = 2 * INCREMENTS_PER_AGENT // clients
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        valkey_times = time_valkey(directory, 2 * sequence, clients)
        (directory / "key").touch(0o600)
        (directory / "key").write_bytes(subprocess.check_output([program, "keyring", "generate"]))
        survivor = Agent(stack, program, directory, "survivor", None)
        counting = [Agent(stack, program, directory, name, survivor) for name in ("first", "second")]
        for agent in (survivor, *counting):
            agent.run("set", "color", "green")
            agent.count(0)  # starts the counters

        # The reads come first, so that gossiping and saving the increments does not slow them down.
        read_times = []
        for agent in counting:
            read_times += time_each(agent.request, [b"GET /v1/kv/@self/color"] * READS_PER_AGENT)
        times = []
        for agent in counting:
            lines = (b"POST /v1/counters/login/%d?ttl=1h&limit=%d" % (client, expected) for client in sequence)
            times += time_each(agent.request, lines)
        survivor.verify(clients, expected)

        for agent in counting:
            agent.run("leave")
            agent.process.wait()
        survivor.run("wait", "--members", "1")
        for agent in counting:
            survivor.run("remove", agent.name)
        # A newcomer gets only those counts that the survivor has taken over and published.
        Agent(stack, program, directory, "newcomer", survivor).verify(clients, expected)
        survivor.verify(clients, expected)
    return times, read_times, valkey_times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("agent", type=Path, help="the agent's executable, such as target/release/tidings")
    program = parser.parse_args().agent.resolve()
    results = {clients: measure(program, clients) for clients in CLIENT_COUNTS}
    print("| Clients | Measure | Increment | Read of a key | Valkey's `INCR` |\n|--:|---|--:|--:|--:|")
    for clients, samples in results.items():
        for name, summarize in (("Median", statistics.median), ("Mean", statistics.fmean)):
            increment, *others = (1e6 * summarize(times) for times in samples)
            cells = " | ".join(f"{other:.0f} µs ({increment / other:.2f})" for other in others)
            print(f"| {clients:,} | {name} | {increment:.0f} µs | {cells} |")


if __name__ == "__main__":
    main()
