"""Subscriptions and watches."""

from __future__ import annotations

import functools
import inspect
import math
import os
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from . import _arguments, _native
from ._lifecycle import Lifecycle
from ._member import logger
from ._native import Closed, Event
from ._runner import Runner, start_thread
from ._waiting import wait, wait_async

T = TypeVar("T")

# How long a start, or a new watch, waits until its callback has handled the current state.
_FIRST_CALL_SECONDS = 2.0


@dataclass(frozen=True)
class Message:
    """A message, with the name of the node that published it."""

    node: str
    value: bytes


@dataclass(frozen=True)
class Gap:
    """Stands for messages from `node` that were lost. `missed` is their number, or `None` if that is unknown."""

    node: str
    missed: int | None


@dataclass
class _Reader(Generic[T]):
    """One process's end of a stream."""

    native: _native.Stream[Any]
    first_items: list[T]


class Stream(Generic[T]):
    """The items of `Node.watch` or `Node.subscribe`. `for` and `async for` end when the stream or its node closes."""

    def __init__(
        self,
        lifecycle: Lifecycle,
        open_native: Callable[[_native.Node], _native.Future[_native.Stream[Any]]],
        decode: Callable[[Any], T],
        items_after_pause: Callable[[str], list[T]],
        callback: Callable[[T], object] | None,
        starts_with_item: bool,
    ) -> None:
        if callback is not None and (not callable(callback) or inspect.iscoroutinefunction(callback)):
            raise TypeError("callback must be an ordinary function: in a coroutine, use `async for` on the stream")
        self._lifecycle = lifecycle
        self._open_native = open_native
        self._decode = decode
        self._items_after_pause = items_after_pause
        self._callback = callback
        self._starts_with_item = starts_with_item
        self._readers: dict[Runner, _Reader[T]] = {}
        self._is_closed = False
        self._first_runner = lifecycle.joined_runner()
        self._own_launch = lifecycle.next_launch()
        lifecycle.add(self)
        if callback is not None:
            lifecycle.pin(self)

    def get(self, timeout: float | None = None) -> T:
        """Returns the next item. Raises `TimeoutError` after `timeout` seconds, and `Closed` once closed."""
        seconds = _arguments.timeout(timeout)
        self._check_readable()
        node = self._lifecycle.node()
        return self._read(self._attach(self._lifecycle.runner(), node), seconds)

    async def get_async(self, timeout: float | None = None) -> T:
        """Like `get`. Cancelling the call loses no item."""
        seconds = _arguments.timeout(timeout)
        self._check_readable()
        node = await self._lifecycle.node_async()
        reader = self._attach(self._lifecycle.runner(), node)
        with suppress(IndexError):
            return reader.first_items.pop()
        return self._decode(await wait_async(reader.native.next(), seconds, "nothing arrived in time"))

    def close(self) -> None:
        """Ends the stream, also for calls that are waiting."""
        self._is_closed = True
        self._lifecycle.pinned.discard(self)
        for runner, reader in self._readers.copy().items():
            if runner.pid == os.getpid():
                reader.native.close()
                self._readers.pop(runner, None)

    def __iter__(self) -> Iterator[T]:
        with suppress(Closed):
            while True:
                yield self.get()

    async def __aiter__(self) -> AsyncIterator[T]:
        with suppress(Closed):
            while True:
                yield await self.get_async()

    def _check_readable(self) -> None:
        if self._is_closed:
            raise Closed("the stream is closed")
        if self._callback is not None:
            raise TypeError("this stream's items go to its callback: create another stream to read them yourself")

    def _read(self, reader: _Reader[T], timeout: float) -> T:
        with suppress(IndexError):
            return reader.first_items.pop()
        return self._decode(wait(reader.native.next(), timeout, "nothing arrived in time"))

    def _attach(self, runner: Runner, node: _native.Node) -> _Reader[T]:
        if reader := self._readers.get(runner):
            return reader
        earlier_runners = self._readers.keys() - {runner}
        native = wait(self._open_native(node))
        first_items = self._items_after_pause(node.name) if self._begins_late(runner) else []
        new_reader = _Reader(native, first_items)
        # Another thread may have attached or closed the stream in the meantime.
        reader = self._readers.setdefault(runner, new_reader)
        for earlier_runner in earlier_runners:
            self._readers.pop(earlier_runner, None)
        if self._is_closed:
            self.close()
        elif reader is new_reader and self._callback is not None:
            has_first_item = self._starts_with_item or bool(first_items)
            called = Event()
            run = functools.partial(self._run_callback, runner, reader, self._callback, called)
            start_thread("tidings-callback", run)
            # Otherwise a request could find the callback's dictionary still empty, or its cache still stale.
            if has_first_item:
                with suppress(TimeoutError):
                    wait(called.wait(), _FIRST_CALL_SECONDS)
        return reader

    def _begins_late(self, runner: Runner) -> bool:
        """Returns whether the program may have relied on this stream before `runner` had a node."""
        if runner is self._first_runner:
            return False
        # A thread that subscribes and then waits for the start, as `for` does, has not carried on without the stream.
        return self._callback is not None or self._lifecycle.prompt_launch != self._own_launch

    def _run_callback(self, runner: Runner, reader: _Reader[T], callback: Callable[[T], object], called: Event) -> None:
        thread = threading.current_thread()
        runner.callback_threads.add(thread)
        with suppress(Closed):
            while True:
                item = self._read(reader, math.inf)
                try:
                    callback(item)
                # gevent's timeouts and asyncio's cancellations are no `Exception`s.
                except BaseException as error:
                    if not (isinstance(error, Closed) and self._lifecycle.is_closed):
                        logger.exception("the callback %r failed", callback)
                called.set()
        runner.callback_threads.discard(thread)


def watch(
    lifecycle: Lifecycle, prefix: str, callback: Callable[[dict[str, bytes]], object] | None
) -> Stream[dict[str, bytes]]:
    return Stream(
        lifecycle, lambda node: node.watch(prefix), lambda keys: keys, lambda _: [], callback, starts_with_item=True
    )


def subscribe(
    lifecycle: Lifecycle, topic: str, callback: Callable[[Message | Gap], object] | None
) -> Stream[Message | Gap]:
    def decode(item: tuple[str, bytes | int | None]) -> Message | Gap:
        node, content = item
        return Message(node, content) if isinstance(content, bytes) else Gap(node, content)

    def items_after_pause(name: str) -> list[Message | Gap]:
        # The program has missed whatever was published while this process had no node.
        return [Gap(name, None)]

    return Stream(
        lifecycle, lambda node: node.subscribe(topic), decode, items_after_pause, callback, starts_with_item=False
    )
