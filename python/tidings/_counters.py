"""Counters that all processes add to, and that expire."""

from __future__ import annotations

from dataclasses import dataclass

from . import _arguments, _native
from ._lifecycle import Lifecycle


@dataclass(frozen=True)
class Count:
    """A counter's value, and the seconds until it expires. Both are zero if the counter does not exist."""

    value: int
    expires_in: float


class Counters:
    """The counters of `Node.counters`. They suit throttling, and not billing.

    After the first use, every call answers from the process's memory, so it also suits a coroutine. Other processes
    usually learn of an increment within a few milliseconds.
    """

    def __init__(self, lifecycle: Lifecycle) -> None:
        self._lifecycle = lifecycle

    def increment(self, key: str, ttl: float, amount: int = 1, *, limit: int | None = None) -> Count:
        """Adds `amount` to the counter `key`. A new counter expires after `ttl` seconds, which no call extends.

        A negative amount is a refund. The value stays between zero and 2**63 - 1, and `ttl` ends at ten years.

        Pass the `limit` with which you compare the value. That costs far less among many processes, because hits then
        travel at once only near the limit, and otherwise within three seconds. The value can still exceed `limit`.
        """
        arguments = (_arguments.text("key", key), _arguments.int64("amount", amount), _arguments.number("ttl", ttl))
        return Count(*self._native().increment(*arguments, _arguments.limit(limit)))

    def get(self, key: str) -> Count:
        """Returns the counter `key`."""
        key = _arguments.text("key", key)
        return Count(*self._native().get(key))

    def clear(self, key: str) -> None:
        """Deletes the counter `key`, so that its next increment starts a new window."""
        key = _arguments.text("key", key)
        self._native().clear(key)

    def _native(self) -> _native.Counters:
        if counters := self._lifecycle.runner().counters:
            return counters
        self._lifecycle.node()
        return self._lifecycle.runner().load_counters()
