"""Rate limits that all processes enforce together."""

from __future__ import annotations

from . import _arguments, _native
from ._lifecycle import Lifecycle
from ._runner import Runner
from ._waiting import wait, wait_async

_MAX_COST = 2**32 - 1


class RateLimit:
    """One limit for the whole cluster, from `Node.rate_limit`. Each process admits requests against its own share."""

    def __init__(self, lifecycle: Lifecycle, name: str) -> None:
        self._lifecycle = lifecycle
        self._name = name
        self._rate_and_burst = (0.0, 0.0)
        self._attached: tuple[_native.Node, tuple[float, float], _native.RateLimit] | None = None

    def acquire(self, cost: int = 1, timeout: float | None = 0) -> bool:
        """Returns whether a request that counts as `cost` requests is admitted within `timeout` seconds."""
        seconds = _check_arguments(cost, timeout)
        node = self._lifecycle.node()
        return wait(self._attach(self._lifecycle.runner(), node).acquire(cost, seconds))

    async def acquire_async(self, cost: int = 1, timeout: float | None = 0) -> bool:
        """Like `acquire`. A cancelled call uses up nothing."""
        seconds = _check_arguments(cost, timeout)
        node = await self._lifecycle.node_async()
        return await wait_async(self._attach(self._lifecycle.runner(), node).acquire(cost, seconds))

    def _attach(self, runner: Runner, node: _native.Node) -> _native.RateLimit:
        wanted = (node, self._rate_and_burst)
        attached = self._attached
        if attached is None or attached[:2] != wanted:
            attached = self._attached = (*wanted, wait(node.rate_limit(self._name, *wanted[1])))
        return attached[2]


def get_or_create(lifecycle: Lifecycle, name: str, per_second: float, burst: float) -> RateLimit:
    _native.validate_rate_limit(_arguments.text("name", name), _arguments.number("per_second", per_second))
    _arguments.number("burst", burst)
    # The node keeps the limit, because a program that asks for it in every request would otherwise lose its share.
    limit = lifecycle.pinned.setdefault(name, RateLimit(lifecycle, name))
    assert isinstance(limit, RateLimit)
    limit._rate_and_burst = (per_second, burst)
    lifecycle.add(limit)
    return limit


def _check_arguments(cost: int, timeout: float | None) -> float:
    if not isinstance(cost, int):
        raise TypeError(f"cost must be an int, not {type(cost).__name__}")
    if not 0 <= cost <= _MAX_COST:
        raise ValueError(f"cost must be between 0 and {_MAX_COST}, not {cost}")
    return _arguments.timeout(timeout)
