"""Decides in which processes a callback starts its node: in those that serve, and not in those that only load code."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterable
from types import FrameType

from ._runner import start_thread
from ._waiting import now

# These import a program's modules for a single test, job or task, or in a parent that has yet to change its user.
_IMPORTERS = ("_pytest", "celery", "concurrent.futures.process", "multiprocessing.pool", "rq")
# These start their workers as children of `multiprocessing`.
_SPAWNING_SERVERS = ("dramatiq", "granian", "hypercorn", "uvicorn")
# A module that takes longer to import may be the program's main loop.
_MAX_IMPORT_SECONDS = 5.0
_POLL_SECONDS = 0.02


def run_where_serving(start: Callable[[], None]) -> None:
    """Calls `start` on a thread of this process, or of each worker if this is a server's master, or not at all."""
    frames = _frames()
    modules = [frame.f_globals.get("__name__") or "" for frame in frames]
    specs = [frame.f_globals.get("__spec__") for frame in frames]
    imports = [spec for spec in specs if _is_importing(spec)]
    if is_uwsgi_master():
        _run_in_uwsgi_workers(start)
    elif _has_any(modules, ["gunicorn"]) and not _has_any(modules, ["gunicorn.workers"]):
        run_in_gunicorn_workers(start)
    elif not (imports and _has_any(modules, _IMPORTERS)):
        _run_after_imports(start, imports)


def is_uwsgi_master() -> bool:
    uwsgi = sys.modules.get("uwsgi")
    return bool(
        uwsgi and hasattr(uwsgi, "worker_id") and uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid())
    )


def run_in_gunicorn_workers(start: Callable[[], None]) -> None:
    """Adds `start` to the hook that gunicorn calls once a worker has changed its user, and gevent has patched it."""
    arbiters = (frame for frame in _frames() if frame.f_globals.get("__name__") == "gunicorn.arbiter")
    if config := next((getattr(frame.f_locals.get("self"), "cfg", None) for frame in arbiters), None):
        own_hook = config.post_worker_init

        def post_worker_init(worker: object) -> None:
            own_hook(worker)
            start_thread("tidings-start", start)

        config.set("post_worker_init", post_worker_init)


def _run_in_uwsgi_workers(start: Callable[[], None]) -> None:
    uwsgi = sys.modules["uwsgi"]
    own_hook = getattr(uwsgi, "post_fork_hook", lambda: None)

    def post_fork_hook() -> None:
        own_hook()
        start_thread("tidings-start", start)

    uwsgi.__dict__["post_fork_hook"] = post_fork_hook


def _run_after_imports(start: Callable[[], None], imports: list[object]) -> None:
    """Waits for `imports`, because the callback may use names that its module has yet to define."""
    pid = os.getpid()
    is_inherited = _is_inheriting()

    def run() -> None:
        _wait_while(lambda: any(map(_is_importing, imports)))
        # gevent's threads survive a fork.
        if os.getpid() == pid and (not is_inherited or _turns_out_to_be_worker()):
            start()

    start_thread("tidings-start", run)


def _is_inheriting() -> bool:
    """Returns whether this is a new child of `multiprocessing`, which repeats the imports of its parent."""
    multiprocessing = sys.modules.get("multiprocessing")
    return bool(multiprocessing and getattr(multiprocessing.current_process(), "_inheriting", False))


def _turns_out_to_be_worker() -> bool:
    """Waits until a new child of `multiprocessing` knows its purpose, and returns whether that is to serve requests."""
    multiprocessing = sys.modules["multiprocessing"]
    while _is_inheriting():
        time.sleep(_POLL_SECONDS)
    _wait_while(lambda: multiprocessing.parent_process() is None)
    target = getattr(multiprocessing.current_process(), "_target", None)
    return _has_any([getattr(target, "__module__", None) or ""], _SPAWNING_SERVERS)


def _frames() -> list[FrameType]:
    frames = [sys._getframe(1)]
    while caller := frames[-1].f_back:
        frames.append(caller)
    return frames


def _is_importing(spec: object) -> bool:
    return getattr(spec, "_initializing", False)


def _has_any(modules: Iterable[str], packages: Iterable[str]) -> bool:
    prefixes = tuple(f"{package}." for package in packages)
    return any(f"{module}.".startswith(prefixes) for module in modules)


def _wait_while(condition: Callable[[], bool]) -> None:
    deadline = now() + _MAX_IMPORT_SECONDS
    while condition() and now() < deadline:
        time.sleep(_POLL_SECONDS)
