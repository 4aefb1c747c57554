"""Rate limits that all processes enforce together."""

from __future__ import annotations

import functools
import math
import weakref

from . import _arguments, _native
from ._lifecycle import Lifecycle
from ._member import logger
from ._runner import Runner
from ._waiting import wait, wait_async

# How many of the last limits stay in use without a reference from the program.
_KEPT_LIMITS = 256


class RateLimit:
    """One limit for the whole cluster, from `Node.rate_limit`. Each process admits requests against its own share."""

    def __init__(self, lifecycle: Lifecycle, name: str) -> None:
        self._lifecycle = lifecycle
        self._name = name
        self._rate_and_burst: tuple[float, float | None] = (0.0, None)
        self._has_logged_refusal = False
        self._attached: tuple[_native.Node, tuple[float, float | None], _native.RateLimit] | None = None

    def acquire(self, cost: int = 1, timeout: float | None = 0) -> bool:
        """Returns whether a request that counts as `cost` requests is admitted within `timeout` seconds.

        A request can cost up to the burst, a minute's worth of the limit or 60, whichever is most.

        Raises:
            ValueError: The request is never admitted, and `timeout` is `None`.
        """
        arguments = (_arguments.amount("cost", cost), _arguments.timeout(timeout))
        node = self._lifecycle.node()
        outcome = wait(self._attach(self._lifecycle.runner(), node).acquire(*arguments))
        return self._refuse(cost, timeout) if outcome is None else outcome

    async def acquire_async(self, cost: int = 1, timeout: float | None = 0) -> bool:
        """Like `acquire`. A cancelled call uses up nothing."""
        arguments = (_arguments.amount("cost", cost), _arguments.timeout(timeout))
        node = await self._lifecycle.node_async()
        outcome = await wait_async(self._attach(self._lifecycle.runner(), node).acquire(*arguments))
        return self._refuse(cost, timeout) if outcome is None else outcome

    def _refuse(self, cost: int, timeout: float | None) -> bool:
        reason = (
            f"the rate limit {self._name!r} never admits a request that costs {cost}: split the request, or raise "
            f"burst to {math.ceil(cost / self._rate_and_burst[0])} seconds"
        )
        if timeout is None:
            raise ValueError(reason)
        if not self._has_logged_refusal:
            self._has_logged_refusal = True
            logger.warning("%s", reason)
        return False

    def _attach(self, runner: Runner, node: _native.Node) -> _native.RateLimit:
        wanted = (node, self._rate_and_burst)
        attached = self._attached
        if attached is None or attached[:2] != wanted:
            head_start = max(0.0, runner.created_at - self._lifecycle.idle_since)
            attached = self._attached = (*wanted, wait(node.rate_limit(self._name, *wanted[1], head_start)))
        return attached[2]


class RateLimits:
    """The limits of one node, by name."""

    def __init__(self, lifecycle: Lifecycle) -> None:
        by_name: weakref.WeakValueDictionary[str, RateLimit] = weakref.WeakValueDictionary()

        # A program that asks for a limit in every request would otherwise lose the burst that it has saved up.
        @functools.lru_cache(_KEPT_LIMITS)
        def find(name: str) -> RateLimit:
            return by_name.setdefault(name, RateLimit(lifecycle, name))

        self._lifecycle = lifecycle
        self._find = find

    def get_or_create(self, name: str, per_second: float, burst: float | None) -> RateLimit:
        _native.validate_rate_limit(_arguments.text("name", name), _arguments.number("per_second", per_second))
        if burst is not None:
            _arguments.number("burst", burst)
        limit = self._find(name)
        limit._rate_and_burst = (per_second, burst)
        self._lifecycle.add(limit)
        return limit
