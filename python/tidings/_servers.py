"""Decides in which processes a callback starts its node: in those that serve, and not in those that only load code."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Iterable
from functools import cache
from types import FrameType
from typing import Any

from ._member import logger
from ._runner import start_thread

# These import a program's modules for a single test, job or task, or in a parent that has yet to change its user.
_IMPORTERS = ("_pytest", "celery", "concurrent.futures.process", "multiprocessing.pool", "rq")
# These start their workers as children of `multiprocessing`.
_SPAWNING_SERVERS = ("dramatiq", "granian", "hypercorn", "uvicorn")
# How long the start may delay such a worker. Uvicorn kills one that has not responded after five seconds.
_MAX_WORKER_DELAY = 3.0
_MAIN_MODULES = ("__main__", "__mp_main__")

# A user and a group.
Owner = tuple[int, int]

# How to stop each node that a callback has started here, with the name of the module that registered the callback.
_stops: dict[Callable[[Owner | None], None], str] = {}
# What a child of `multiprocessing` calls if it turns out to be a server's worker.
_starts: dict[Callable[[], None], None] = {}


def run_where_serving(start: Callable[[], None], stop: Callable[[Owner | None], None]) -> None:
    """Calls `start` in this process, or in each worker if this is gunicorn's master, or not at all.

    A script may go on to launch a server. `stop` then gets the first worker's user, before that worker starts.
    """
    modules = _calling_modules()
    source = next((frame.f_globals for frame in _frames() if frame.f_code.co_name == "<module>"), {})
    main_file = getattr(sys.modules.get("__main__"), "__file__", "")
    is_copy_of_main = source.get("__file__") == main_file and source["__name__"] not in _MAIN_MODULES
    if is_copy_of_main and _has_any(modules, _SPAWNING_SERVERS):
        # `uvicorn.run("main:app")` imports the script again, and serves only that copy.
        _stop_all(None, _MAIN_MODULES)
    if is_uwsgi_master():
        logger.warning("callbacks do not run until a worker uses the node: pass --lazy-apps to uWSGI")
    elif _is_gunicorn_master(modules):
        run_in_gunicorn_workers(start)
    elif _is_inheriting() or not (_has_any(modules, ["importlib"]) and _has_any(modules, _IMPORTERS)):
        _watch_for_workers()
        _starts[start] = None
        _stops[stop] = source.get("__name__", "")
        if not _is_inheriting():
            start()


def is_uwsgi_master() -> bool:
    uwsgi = sys.modules.get("uwsgi")
    return bool(
        uwsgi and hasattr(uwsgi, "worker_id") and uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid())
    )


def run_in_gunicorn_workers(start: Callable[[], None]) -> None:
    """Adds `start` to the hook that gunicorn calls once a worker has changed its user, and gevent has patched it."""
    if config := _gunicorn_config():
        own_hook = config.post_worker_init

        def post_worker_init(worker: object) -> None:
            own_hook(worker)
            start()

        config.set("post_worker_init", post_worker_init)


def _is_gunicorn_master(modules: list[str]) -> bool:
    return _has_any(modules, ["gunicorn"]) and not _has_any(modules, ["gunicorn.workers"])


def _gunicorn_config() -> Any:
    arbiters = (frame for frame in _frames() if frame.f_globals.get("__name__") == "gunicorn.arbiter")
    return next((getattr(frame.f_locals.get("self"), "cfg", None) for frame in arbiters), None)


def _is_inheriting() -> bool:
    """Returns whether this is a new child of `multiprocessing`, which repeats the imports of its parent."""
    current_process = getattr(sys.modules.get("multiprocessing"), "current_process", None)
    return bool(current_process and getattr(current_process(), "_inheriting", False))


@cache
def _watch_for_workers() -> None:
    """Moves the nodes from this process to the server's workers, if it ever starts any."""
    from multiprocessing.process import BaseProcess

    start_process = BaseProcess.start
    run_target = BaseProcess.run

    def is_worker(process: BaseProcess) -> bool:
        return _has_any([getattr(getattr(process, "_target", None), "__module__", None) or ""], _SPAWNING_SERVERS)

    def start(process: BaseProcess) -> None:
        # A program that starts a server as its own child still needs its callbacks.
        if is_worker(process) and _has_any(_calling_modules(), _SPAWNING_SERVERS):
            _stop_all(None)
        start_process(process)

    def run(process: BaseProcess) -> None:
        if is_worker(process):
            started = threading.Event()

            def start_and_report() -> None:
                for start_node in list(_starts):
                    start_node()
                started.set()

            start_thread("tidings-start", start_and_report)
            started.wait(_MAX_WORKER_DELAY)
        run_target(process)

    def stop_in_gunicorn_master() -> None:
        if _is_gunicorn_master(_calling_modules()) and (config := _gunicorn_config()):
            _stop_all((config.uid, config.gid))

    BaseProcess.start = start  # type: ignore[method-assign,assignment]
    BaseProcess.run = run  # type: ignore[method-assign,assignment]
    os.register_at_fork(before=stop_in_gunicorn_master)


def _stop_all(owner: Owner | None, modules: Iterable[str] | None = None) -> None:
    for stop, module in list(_stops.items()):
        if modules is None or module in modules:
            del _stops[stop]
            stop(owner)


def _frames() -> list[FrameType]:
    frames = [sys._getframe(1)]
    while caller := frames[-1].f_back:
        frames.append(caller)
    return frames


def _calling_modules() -> list[str]:
    return [frame.f_globals.get("__name__") or "" for frame in _frames()]


def _has_any(modules: Iterable[str], packages: Iterable[str]) -> bool:
    prefixes = tuple(f"{package}." for package in packages)
    return any(f"{module}.".startswith(prefixes) for module in modules)
