"""A storage for the library `limits`, which Flask-Limiter and slowapi use.

Importing this module registers the scheme `tidings`::

    import tidings.limits

    limiter = Limiter(get_remote_address, storage_uri="tidings://shop")
"""

from __future__ import annotations

import math
import re
import time
from contextlib import suppress

from limits.storage import SlidingWindowCounterSupport, Storage

from ._counters import Counters
from ._lifecycle import Lifecycle, find_or_create
from ._native import Error
from ._node import Node
from ._settings import Settings

__all__ = ["TidingsStorage"]

_MAX_COST = 2**63 - 1
# The library ends each key with its limit, as in `/100/1/minute`.
_LIMIT_IN_KEY = re.compile(r"/([0-9]{1,18})/[0-9]+/(?:second|minute|hour|day|month|year)\Z")
# All hits of a period must have arrived when it ends, because they then count against the next one.
_PROMPT_SECONDS = 5


class TidingsStorage(Storage, SlidingWindowCounterSupport):
    """Keeps fixed windows and sliding-window counters in `Node.counters`. Moving windows are not supported.

    Args:
        uri: `tidings://` and the name of the cluster.
        wrap_exceptions: Whether to raise `limits.errors.StorageError` in place of `tidings.Error`.
        node: The node to use. By default, it is the program's open `Node` of that cluster, or else a new one.
    """

    STORAGE_SCHEME = ["tidings"]  # noqa: RUF012 (the base class declares it as an instance variable)

    def __init__(self, uri: str, wrap_exceptions: bool = False, node: Node | None = None, **options: object) -> None:
        if options:
            raise TypeError(
                f"the storage has no option {min(options)!r}: remove it, or make a tidings.Node and pass that as node"
            )
        cluster = uri.partition("://")[2].strip().rstrip("/")
        if node is None:
            Settings(cluster, None, None, (), None)  # checks the name
        elif not isinstance(node, Node):
            raise TypeError(f"node must be a tidings.Node, not {type(node).__name__}")
        elif (node_cluster := node._lifecycle.settings.cluster) != cluster:
            raise ValueError(f"the node belongs to another cluster than {uri}: use tidings://{node_cluster}")
        super().__init__(uri, wrap_exceptions)
        self._cluster = cluster
        self._given_node = node

    @property
    def _lifecycle(self) -> Lifecycle:
        # The program may create its node after the storage, and tests may replace it.
        return self._given_node._lifecycle if self._given_node else find_or_create(self._cluster)

    @property
    def base_exceptions(self) -> type[Exception]:
        return Error

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        match = _LIMIT_IN_KEY.search(key)
        limit = int(match[1]) if match else None
        return Counters(self._lifecycle).increment(key, expiry, _whole_cost(amount), limit=limit).value

    def get(self, key: str) -> int:
        return Counters(self._lifecycle).get(key).value

    def get_expiry(self, key: str) -> float:
        return Counters(self._lifecycle).get(key).expires_in + time.time()

    def clear(self, key: str) -> None:
        Counters(self._lifecycle).clear(key)

    def check(self) -> bool:
        """Returns whether the node runs. One that does not is started in the background."""
        with suppress(Error):
            return self._lifecycle.runner().node is not None
        return False

    def reset(self) -> int | None:
        raise NotImplementedError(
            "the counters of a cluster cannot be reset: in tests, restart the node in a new directory"
        )

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        amount = _whole_cost(amount)
        previous_key, current_key, seconds_left = self._periods(key, expiry)
        available = limit - math.floor(self.get(previous_key) * seconds_left / expiry)
        if self.get(current_key) + amount > available:
            return False
        known_limit = max(0, int(available)) if seconds_left > _PROMPT_SECONDS else None
        # Another thread may have incremented the counter since it was read.
        count = Counters(self._lifecycle).increment(current_key, 2 * expiry, amount, limit=known_limit)
        return count.value <= available

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        previous_key, current_key, seconds_left = self._periods(key, expiry)
        previous = self.get(previous_key)
        return previous, seconds_left if previous else 0.0, self.get(current_key), seconds_left + expiry

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        previous_key, current_key, _ = self._periods(key, expiry)
        self.clear(previous_key)
        self.clear(current_key)

    def _periods(self, key: str, length: int) -> tuple[str, str, float]:
        """Returns the counters of the previous and the current period of the wall clock, and the seconds left."""
        period, elapsed = divmod(time.time(), length)
        return f"{key}/{int(period) - 1}", f"{key}/{int(period)}", length - elapsed


def _whole_cost(cost: float | str | bytes) -> int:
    """Rounds up any cost that Valkey takes, such as the text of a header. An exception could turn the limiter off."""
    if isinstance(cost, int):
        return cost
    try:
        text = bytes(cost).decode() if isinstance(cost, bytes | memoryview) else str(cost)
        number = float.fromhex(text) if "x" in text.lower() else float(text)
    except ValueError:
        raise ValueError(f"the cost must be a number, not {cost!r:.40}: return an int from the cost function") from None
    return _MAX_COST if math.isnan(number) else math.ceil(max(-_MAX_COST, min(number, _MAX_COST)))
