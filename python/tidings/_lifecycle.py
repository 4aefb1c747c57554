"""Starts a node on first use in each process, or for its callbacks, and closes it at exit."""

from __future__ import annotations

import atexit
import math
import os
import sys
import threading
import time
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from . import _native, _servers
from ._directory import give_directory
from ._member import logger
from ._native import Closed, Error, Event
from ._runner import Runner, start_thread
from ._settings import Settings
from ._waiting import now, wait, wait_async

START_TIMEOUT = 20.0
# A departure takes at most about ten seconds, unless the disk hangs.
_CLOSE_TIMEOUT = 15.0
# How long a watch waits for its node to start. Servers replace a worker that takes half a minute to boot.
_WATCH_START_TIMEOUT = 10.0
# How long the callbacks of a node that could not start wait for the next attempt.
_RETRY_SECONDS = 2.0

# Nothing waits while it holds this lock, so that it also suits greenlets.
_lock = threading.RLock()
_launched: set[Lifecycle] = set()
# Each cluster's nodes, of which the storage for `limits` uses the first open one.
_by_cluster: dict[str, list[Lifecycle]] = {}
_is_exiting = False


class Resource(Protocol):
    """A stream or a limit, which exists before the node starts, and again in each forked child."""

    def _attach(self, runner: Runner, node: _native.Node) -> object: ...


class Launch(NamedTuple):
    """Identifies an attempt to start a node, and the thread that made it."""

    number: int
    pid: int
    thread: int


class _BackgroundStart(NamedTuple):
    """A thread that is starting a node for its callbacks."""

    pid: int
    # Set once the first attempt has succeeded or failed.
    attempted: Event
    deadline: float


class Lifecycle:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._runner: Runner | None = None
        self._joined: tuple[Runner, _native.Node] | None = None
        self._resources: weakref.WeakSet[Resource] = weakref.WeakSet()
        # The streams with callbacks, which stay in use without a reference from the program.
        self.pinned: set[Resource] = set()
        self._background_start: _BackgroundStart | None = None
        # Whether only a callback has asked for the node, and which directory that start was the first to use.
        self._is_for_callbacks = False
        self._new_directory: Path | None = None
        # Since when this process has been without a node. Its rate limits count that time as earned.
        self.idle_since = now()
        self.has_read_keys = False
        self.is_closed = False
        # The latest launch, unless a caller has given up waiting for it.
        self.prompt_launch: Launch | None = None
        self._launch_count = 0
        self._launch_directory: Path | None = None
        self._register(is_starting=False)

    def node(self, timeout: float | None = None) -> _native.Node:
        """Returns this process's node, once it is ready."""
        runner = self.runner()
        if node := runner.node or self._node_for_first_callback(runner):
            return node
        with self._waiting_for(runner):
            wait(runner.settled.wait(), _start_timeout(runner, timeout))
        return runner.raise_unless_running()

    async def node_async(self, timeout: float | None = None) -> _native.Node:
        runner = self.runner()
        if node := runner.node or self._node_for_first_callback(runner):
            return node
        with self._waiting_for(runner):
            await wait_async(runner.settled.wait(), _start_timeout(runner, timeout))
        return runner.raise_unless_running()

    def runner(self) -> Runner:
        """Returns this process's runner. Launches one if there is none, or if the last one could not start."""
        runner = self._runner
        if runner and runner.node and runner.pid == os.getpid() and not self.is_closed:
            return runner
        with _lock:
            if self.is_closed:
                raise Closed("the node is closed: close it later, or call start to open it again")
            runner = self._runner
            if runner and runner.pid == os.getpid() and (runner.has_joined or runner.failure is None):
                return runner
            _check_not_uwsgi_master()
            _close_with_multiprocessing_child()
            runner = self._runner = Runner(self.settings, self._on_joined, lambda: self.has_read_keys)
            self.prompt_launch = self.next_launch()
            self._launch_count += 1
            self._launch_directory = self._directory()
            _launched.add(self)
        runner.launch()
        return runner

    def next_launch(self) -> Launch:
        """Returns what the next launch would be, if the calling thread made it."""
        return Launch(self._launch_count, os.getpid(), threading.get_ident())

    def joined_runner(self) -> Runner | None:
        joined = self._joined
        return joined[0] if joined else None

    def is_in_former_directory(self) -> bool:
        """Returns whether the default directory has been redirected since the launch, as a test's fixture does."""
        return self in _launched and self._launch_directory != self._directory()

    def reopen(self) -> None:
        """Prepares an explicit start, for which a closed node opens again with its streams and limits."""
        with _lock:
            self._is_for_callbacks = False
            if self.is_closed:
                self._runner = self._joined = None
                self.is_closed = False
            self._register(is_starting=True)

    def add(self, resource: Resource) -> None:
        """Attaches `resource` now if the node is running, and otherwise when it starts."""
        with _lock:
            self._resources.add(resource)
            joined = None if self.is_closed else self._joined
        if joined and joined[0].pid == os.getpid():
            # Another thread may be closing the node.
            with suppress(Closed):
                resource._attach(*joined)

    def pin(self, stream: Resource) -> None:
        """Keeps a `stream` with a callback, and starts the node for it."""
        self.pinned.add(stream)
        runner = self._runner
        if not self.is_closed and not (runner and runner.node and runner.pid == os.getpid()):
            _servers.run_where_serving(self._start_for_callbacks, self._stop_for_workers)

    def _start_for_callbacks(self) -> None:
        """Starts the node in the background. Waits if there is a watch, whose dictionary a request could find empty."""
        with _lock:
            start = self._background_start
            is_new = start is None or start.pid != os.getpid()
            if start is None or is_new:
                start = self._background_start = _BackgroundStart(os.getpid(), Event(), now() + _WATCH_START_TIMEOUT)
                self._is_for_callbacks = self not in _launched
                directory = self._directory()
                self._new_directory = None if directory and os.path.exists(directory) else directory
        if is_new:
            start_thread("tidings-start", lambda: self._keep_starting(start))
        if self.has_read_keys:
            with suppress(TimeoutError):
                wait(start.attempted.wait(), start.deadline - now())

    def _stop_for_workers(self, owner: _servers.Owner | None) -> None:
        """Undoes the start for callbacks in a process that will not serve. Its next use starts the node again."""
        if not self._is_for_callbacks or self.is_closed:
            return
        start, self._background_start = self._background_start, None
        self.close()
        if start:
            with suppress(TimeoutError):
                wait(start.attempted.wait(), _CLOSE_TIMEOUT)
        with _lock:
            # This puts the node behind its cluster's other ones.
            self._register(is_starting=False)
            self._runner = self._joined = None
            self.is_closed = False
        if owner and self._new_directory and os.geteuid() == 0:
            give_directory(self._new_directory, *owner)

    def _keep_starting(self, start: _BackgroundStart) -> None:
        """Tries until the node runs, because no caller would learn of a failure and try again."""
        last_failure = None

        def is_wanted() -> bool:
            # gevent's threads survive a fork.
            return self._background_start is start and start.pid == os.getpid()

        while self.pinned and not (self.is_closed or _is_exiting) and is_wanted():
            try:
                with suppress(Closed):
                    self.node(math.inf)
                break
            except (Error, ValueError) as error:
                if str(error) != last_failure:
                    logger.warning("callbacks do not run, because the node cannot start: %s", error)
                last_failure = str(error)
                start.attempted.set()
                time.sleep(_RETRY_SECONDS)
        if is_wanted():
            self._background_start = None
        if start.pid == os.getpid():
            start.attempted.set()

    def close(self) -> None:
        if runner := self._begin_close():
            with suppress(TimeoutError):
                wait(runner.finished.wait(), _CLOSE_TIMEOUT)
            self._finish_close()

    async def close_async(self) -> None:
        if runner := self._begin_close():
            with suppress(TimeoutError):
                await wait_async(runner.finished.wait(), _CLOSE_TIMEOUT)
            self._finish_close()

    @contextmanager
    def _waiting_for(self, runner: Runner) -> Iterator[None]:
        try:
            with suppress(TimeoutError):
                yield
        finally:
            if runner.node is None:
                self.prompt_launch = None

    def _directory(self) -> Path | None:
        with suppress(Error):
            return self.settings.directory()
        return None

    def _register(self, is_starting: bool) -> None:
        """Lists this node among its cluster's. A starting node goes before those that are idle or left over."""
        with _lock:
            nodes = [node for node in _by_cluster.get(self.settings.cluster, []) if not node.is_closed]
            if self not in nodes:
                nodes.append(self)
            if is_starting and (nodes[0] not in _launched or nodes[0].is_in_former_directory()):
                nodes.sort(key=lambda node: node is not self)
            _by_cluster[self.settings.cluster] = nodes

    def _node_for_first_callback(self, runner: Runner) -> _native.Node | None:
        """Lets a callback use the node while the start is waiting for that callback."""
        is_callback = runner.failure is None and threading.current_thread() in runner.callback_threads
        return self._joined[1] if self._joined and is_callback else None

    def _begin_close(self) -> Runner | None:
        with _lock:
            self.is_closed = True
            runner = self._runner
        if runner is None or runner.pid != os.getpid():
            return None
        runner.closing.set()
        return runner

    def _finish_close(self) -> None:
        with _lock:
            # Another thread may have started the node again.
            if self.is_closed:
                _launched.discard(self)
                self.idle_since = now()

    def _on_joined(self, runner: Runner, node: _native.Node) -> None:
        with _lock:
            self._joined = (runner, node)
            resources = list(self._resources)
        for resource in resources:
            resource._attach(runner, node)
        runner.node = node


def find_or_create(cluster: str) -> Lifecycle:
    """Returns the program's open node of `cluster`. Without one, creates a node, like the last one if there was any."""
    if (nodes := _by_cluster.get(cluster)) and not nodes[0].is_closed:
        return nodes[0]
    with _lock:
        nodes = _by_cluster.get(cluster, [])
        for node in nodes:
            if not node.is_closed or _is_exiting:
                return node
        return Lifecycle(nodes[0].settings if nodes else Settings(cluster, None, None, (), None))


def _start_timeout(runner: Runner, timeout: float | None) -> float:
    # Implicit starts share one deadline, so that requests fail at once while the node stays unready.
    return runner.created_at + START_TIMEOUT - now() if timeout is None else timeout


def _check_not_uwsgi_master() -> None:
    # uWSGI forks without taking the GIL, so a worker deadlocks if the node's thread has it just then.
    if _servers.is_uwsgi_master():
        raise Error(
            "the node cannot start before uWSGI has forked its workers: pass --lazy-apps to uWSGI, or do not use the "
            "node at import time"
        )


def _close_with_multiprocessing_child() -> None:
    """Closes the nodes when a forked child of `multiprocessing` ends, because that skips `atexit`."""

    def close_after(threads: list[threading.Thread]) -> None:
        for thread in threads:
            thread.join()
        _close_all()

    def finalize() -> None:
        # The child waits for its non-daemon threads only after its finalizers, and they may still use the node.
        current = threading.current_thread()
        if threads := [thread for thread in threading.enumerate() if not thread.daemon and thread is not current]:
            threading.Thread(target=close_after, args=(threads,)).start()
        else:
            _close_all()

    multiprocessing = sys.modules.get("multiprocessing")
    # Another thread may still be importing the module.
    is_child = getattr(multiprocessing, "parent_process", lambda: None)() is not None
    if multiprocessing and is_child and multiprocessing.get_start_method(True) != "spawn":
        multiprocessing.util.Finalize(None, finalize, exitpriority=-100)


def _forget_parents_nodes() -> None:
    global _lock
    _lock = threading.RLock()
    for lifecycle in _launched:
        lifecycle._runner = lifecycle._joined = None
    _launched.clear()


def _prepare_child() -> None:
    """Lets a new gunicorn worker run the callbacks that it has inherited. Other children start nothing."""
    for nodes in _by_cluster.values():
        for lifecycle in nodes:
            lifecycle.idle_since = now()
            if lifecycle.pinned:
                _servers.run_in_gunicorn_workers(lifecycle._start_for_callbacks)


def _close_all() -> None:
    global _is_exiting
    _is_exiting = True
    lifecycles = _launched.copy()
    for lifecycle in lifecycles:
        lifecycle._begin_close()
    for lifecycle in lifecycles:
        lifecycle.close()


os.register_at_fork(after_in_child=_forget_parents_nodes)
os.register_at_fork(after_in_child=_prepare_child)
atexit.register(_close_all)
