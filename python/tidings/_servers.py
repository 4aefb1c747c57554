"""Decides in which processes a callback starts its node: in those that serve, and not in those that only load code."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Iterable
from types import FrameType

from ._member import logger
from ._runner import start_thread

# These import a program's modules for a single test, job or task, or in a parent that has yet to change its user.
_IMPORTERS = ("_pytest", "celery", "concurrent.futures.process", "multiprocessing.pool", "rq")
# These start their workers as children of `multiprocessing`.
_SPAWNING_SERVERS = ("dramatiq", "granian", "hypercorn", "uvicorn")
# How long the start may delay such a worker. Uvicorn kills one that has not responded after five seconds.
_MAX_WORKER_DELAY = 3.0


def run_where_serving(start: Callable[[], None]) -> None:
    """Calls `start` in this process, or in each worker if this is gunicorn's master, or not at all."""
    frames = _frames()
    modules = [frame.f_globals.get("__name__") or "" for frame in frames]
    if is_uwsgi_master():
        logger.warning("callbacks do not run until a worker uses the node: pass --lazy-apps to uWSGI")
    elif _has_any(modules, ["gunicorn"]) and not _has_any(modules, ["gunicorn.workers"]):
        run_in_gunicorn_workers(start)
    elif _is_inheriting():
        _run_if_spawned_worker(start)
    elif not (_has_any(modules, ["importlib"]) and _has_any(modules, _IMPORTERS)):
        start()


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
            start()

        config.set("post_worker_init", post_worker_init)


def _is_inheriting() -> bool:
    """Returns whether this is a new child of `multiprocessing`, which repeats the imports of its parent."""
    current_process = getattr(sys.modules.get("multiprocessing"), "current_process", None)
    return bool(current_process and getattr(current_process(), "_inheriting", False))


def _run_if_spawned_worker(start: Callable[[], None]) -> None:
    """Calls `start` before the target of this new child of `multiprocessing`, if that target is a server's worker."""
    process_class = sys.modules["multiprocessing.process"].BaseProcess
    run_target = process_class.run

    def run(process: object) -> None:
        if _has_any([getattr(getattr(process, "_target", None), "__module__", None) or ""], _SPAWNING_SERVERS):
            started = threading.Event()

            def start_and_report() -> None:
                start()
                started.set()

            start_thread("tidings-start", start_and_report)
            started.wait(_MAX_WORKER_DELAY)
        run_target(process)

    process_class.run = run


def _frames() -> list[FrameType]:
    frames = [sys._getframe(1)]
    while caller := frames[-1].f_back:
        frames.append(caller)
    return frames


def _has_any(modules: Iterable[str], packages: Iterable[str]) -> bool:
    prefixes = tuple(f"{package}." for package in packages)
    return any(f"{module}.".startswith(prefixes) for module in modules)
