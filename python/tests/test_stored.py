"""The directories in `stored`, which earlier releases have written, open whole."""

import shutil
from collections.abc import Callable
from pathlib import Path

import tidings

KEYS = {"binary": bytes(range(256)), "changed": b"second", "empty": b"", "text": "grün".encode()}
COUNTS = {"both": 7, "first": 1, "second": 4_000_000_000, "cleared": 0, "expired": 0}


def test_keys_and_counters_of_0_1_5_open_whole(new_node: Callable[[], tidings.Node], directory: Path) -> None:
    shutil.copytree(Path(__file__).parent / "stored/0.1.5/shop", directory)
    # The second start reads what the first has rewritten.
    for _ in range(2):
        with new_node() as node:
            assert node.get_prefix() == KEYS
            assert {key: node.counters.get(key).value for key in COUNTS} == COUNTS
            assert node.warnings() == []
    with new_node() as node:
        count = node.counters.increment("both", ttl=60)
        assert count.value == 8
        assert count.expires_in > 60, "the saved window goes on"
