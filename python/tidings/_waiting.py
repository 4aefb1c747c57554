"""Drives the native module's futures, from a thread, a greenlet or a coroutine."""

from __future__ import annotations

import math
import select
import time
from collections.abc import Callable
from typing import TypeVar

from ._native import Future

T = TypeVar("T")

# Longer waits are split, because `poll` takes a C integer of milliseconds.
_MAX_SLEEP_SECONDS = 3600.0
# How often a future is polled while the process has no descriptor through which the future could wake it.
_POLL_SECONDS = 0.02


def now() -> float:
    """Like `time.monotonic`, which freezegun stops."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def wait(future: Future[T], timeout: float = math.inf, message: str = "timed out") -> T:
    """Returns the result of `future`, or raises `TimeoutError` with `message`."""
    deadline = now() + timeout
    try:
        while (result := future.poll()) is None:
            _sleep_on(future, _time_left(deadline, message))
        return result[0]
    finally:
        future.cancel()


def wait_and_repeat(future: Future[T], action: Callable[[], None]) -> None:
    """Waits for `future`, and calls `action` every few milliseconds until then."""
    while future.poll() is None:
        action()
        _sleep_on(future, _POLL_SECONDS)


async def wait_async(future: Future[T], timeout: float = math.inf, message: str = "timed out") -> T:
    """Like `wait`. A cancelled call consumes nothing, because only this coroutine polls the future."""
    # Programs without coroutines do not pay for this large import.
    import asyncio

    loop = asyncio.get_running_loop()
    deadline = now() + timeout
    try:
        while (result := future.poll()) is None:
            if (descriptor := future.fileno()) is None:
                await asyncio.sleep(min(_time_left(deadline, message), _POLL_SECONDS))
                continue
            woken = asyncio.Event()
            timer = loop.call_later(_time_left(deadline, message), woken.set)
            loop.add_reader(descriptor, woken.set)
            try:
                await woken.wait()
            finally:
                timer.cancel()
                loop.remove_reader(descriptor)
        return result[0]
    finally:
        future.cancel()


def _sleep_on(future: Future[T], seconds: float) -> None:
    """Sleeps for at most `seconds`, or until `future` should be polled again."""
    if (descriptor := future.fileno()) is None:
        time.sleep(min(seconds, _POLL_SECONDS))
        return
    # gevent replaces `select.poll`, possibly after this module was imported.
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    poller.poll(1000 * seconds)


def _time_left(deadline: float, message: str) -> float:
    seconds = deadline - now()
    if seconds <= 0:
        raise TimeoutError(message)
    return min(seconds, _MAX_SLEEP_SECONDS)
