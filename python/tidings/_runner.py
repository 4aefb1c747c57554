"""The thread that starts one process's node, logs its warnings, and closes it.

Callers only wait for this thread, so Ctrl-C, a timeout or a cancellation never interrupts a start or a departure.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Callable
from contextlib import suppress

from . import _native
from ._member import POLL_SECONDS, SEARCH_SECONDS, Member, logger
from ._native import Closed, Error, Event, NotReady
from ._settings import Settings
from ._waiting import now, wait

_REVIEW_SECONDS = 2.0
# How long a closing node waits for running callbacks. One that still writes to stderr at exit aborts the interpreter.
_CALLBACK_GRACE_SECONDS = 2.0


def start_thread(name: str, target: Callable[[], None]) -> None:
    def run() -> None:
        target()
        # gevent's threads survive a fork, but `threading` forgets them in the child, and would fail when they end.
        if thread not in threading.enumerate():
            threading.Event().wait()

    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()


class Runner:
    def __init__(
        self, settings: Settings, on_joined: Callable[[Runner, _native.Node], None], has_read_keys: Callable[[], bool]
    ) -> None:
        self.pid = os.getpid()
        self.created_at = now()
        # The node, from when it has joined and its streams and limits exist, until it begins to close.
        self.node: _native.Node | None = None
        self.counters: _native.Counters | None = None
        self.has_joined = False
        self.failure: Exception | None = None
        # Set once the start has succeeded or failed.
        self.settled = Event()
        self.closing = Event()
        self.finished = Event()
        self.callback_threads: set[threading.Thread] = set()
        self._settings = settings
        self._on_joined = on_joined
        self._has_read_keys = has_read_keys
        self._member: Member | None = None
        self._loaded_counters: _native.Counters | None = None
        self._review_at = self.created_at + SEARCH_SECONDS
        self._review_counts: dict[str, int] = {}

    def launch(self) -> None:
        try:
            start_thread("tidings", self._run)
        except RuntimeError as error:
            self._finish(Error(f"cannot start the node's thread: {error}"))

    def warnings(self) -> list[str]:
        # The node may be starting over, or closing.
        with suppress(Closed):
            if member := self._member:
                return member.warnings(self._has_read_keys())
        return []

    def load_counters(self) -> _native.Counters:
        if (counters := self._loaded_counters) is None:
            raise Closed("the node is closed")
        self.counters = counters
        return counters

    def raise_unless_running(self) -> _native.Node:
        if node := self.node:
            return node
        if self.failure is None:
            raise NotReady("the node is not ready: " + ("; ".join(self.warnings()) or "it is still starting"))
        # Several threads may raise this failure, so each gets an exception of its own.
        kind = type(self.failure) if type(self.failure) in (NotReady, Closed, ValueError) else Error
        raise kind(str(self.failure)) from self.failure.__cause__

    def _run(self) -> None:
        failure: Exception = Closed("the node is closed")
        try:
            self._join_and_watch()
        except Closed:
            pass
        except Exception as error:  # noqa: BLE001 (the waiting callers raise it)
            failure = error
        finally:
            # Under gevent, this code also runs on in a forked child, where the node is not its own.
            if self.pid == os.getpid():
                self._finish(failure)

    def _join_and_watch(self) -> None:
        try:
            self._member = Member(self._settings, lambda: self._sleep(POLL_SECONDS))
            node = self._member.join()
            # Even a process that never counts may have to take over the counts of those that go.
            self._loaded_counters = self._member.load_counters()
        except OSError as error:
            raise Error(
                f"cannot use {self._settings.directory()} ({error}): pass a data_dir in which this user may write"
            ) from error
        self.has_joined = True
        self._on_joined(self, node)
        self.settled.set()
        self._review_at = 0
        try:
            while True:
                self._sleep(_REVIEW_SECONDS)
        except Closed:
            if reason := node.stop_error():
                logger.error("the node has stopped: %s", reason)
                raise Error(reason) from None

    def _sleep(self, seconds: float) -> None:
        """Reviews the node if that is due, and then sleeps. Raises `Closed` if the node is closing."""
        if self._member and now() >= self._review_at:
            self._review_at = now() + _REVIEW_SECONDS
            # The directory may have been deleted, or the process may be out of descriptors for the moment.
            with suppress(OSError):
                self._member.stay_connected()
                self._log_new(self._member.warnings(self._has_read_keys()))
        try:
            wait(self.closing.wait(), seconds)
        except TimeoutError:
            return
        raise Closed

    def _log_new(self, warnings: list[str]) -> None:
        """Logs each warning once, in its second review. Those of an ordinary reload have passed by then."""
        # A warning whose counts have changed is not new.
        by_subject = {re.sub(r"(?<![\w.:-])\d+", "", warning): warning for warning in warnings}
        self._review_counts = {subject: self._review_counts.get(subject, 0) + 1 for subject in by_subject}
        for subject, warning in by_subject.items():
            if self._review_counts[subject] == 2:
                logger.warning("%s", warning)

    def _finish(self, failure: Exception) -> None:
        self.failure = failure if self.has_joined else None
        self.node = self.counters = self._loaded_counters = None
        try:
            if member := self._member:
                self._member = None
                member.leave()
            deadline = now() + _CALLBACK_GRACE_SECONDS
            for thread in self.callback_threads.copy():
                thread.join(max(0, deadline - now()))
        finally:
            # A failed start is reported only now, so that the next attempt finds its slot free.
            self.failure = failure
            self.settled.set()
            self.finished.set()
