"""Times the push of a folder of files, next to Consul's transactions for the same keys.

Needs `consul` in PATH. Each run starts one new server, and both save to the same disk. Tidings' time includes starting
the command and reading the files, whereas Consul's transactions are encoded beforehand.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from agent_counters import start
from store_sizes import VALUE, encode_transactions, format_time, free_port, median_time, start_consul

SIZES = (100, 10_000)
RUNS = 5


def time_consul(directory: Path, names: list[str]) -> float:
    transactions = encode_transactions([f"app/{name}" for name in names])
    with ExitStack() as stack:
        _, http = start_consul(stack, directory)
        return median_time(lambda: [http.request("PUT /v1/txn", body) for body in transactions], 1)


def time_tidings(program: Path, directory: Path, folder: Path, count: int) -> float:
    api = ["--api", f"127.0.0.1:{free_port()}"]
    with ExitStack() as stack:
        flags = f"--name agent --cluster bench --listen 127.0.0.1:0 --data-dir {directory}/agent".split()
        start(stack, [str(program), "agent", *flags, *api], subprocess.DEVNULL)
        subprocess.check_output([program, "wait", "--shared", *api])

        def push() -> None:
            output = subprocess.check_output(
                [program, "shared", "import", folder, "--into", "app/", "-o", "json", *api]
            )
            if json.loads(output)["added"] != count:
                sys.exit(f"the push printed {output!r}")

        return median_time(push, 1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("agent", type=Path, help="the agent's executable, such as target/release/tidings")
    program = parser.parse_args().agent.resolve()
    print("| Files | Tidings | Consul |\n|--:|--:|--:|")
    for size in SIZES:
        names = [f"{number % 100}/{number}" for number in range(size)]
        with tempfile.TemporaryDirectory() as path:
            folder = Path(path, "folder")
            for name in names:
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                (folder / name).write_bytes(VALUE)
            directories = [Path(tempfile.mkdtemp(dir=path)) for _ in range(RUNS)]
            runs = [(time_tidings(program, each, folder, size), time_consul(each, names)) for each in directories]
        ours, theirs = map(statistics.median, zip(*runs, strict=True))
        print(f"| {size:,} | {format_time(ours)} | {format_time(theirs)} ({ours / theirs:.2g}) |")


if __name__ == "__main__":
    main()
