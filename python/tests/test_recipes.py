"""The manual's recipes for workers that skip `atexit`, under real RQ, Celery, uvicorn and gunicorn."""

import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import redis
import rq
from harness import (
    PATIENCE,
    commands,
    free_port,
    http_status,
    kill_group,
    start_group,
    wait_until,
    write_django_project,
    write_manual_programs,
)

from tidings import Message

JOB_COUNT = 20
JOBS = """
from shop import node

def publish(number):
    for half in "ab":
        node.publish("jobs", f"{number}{half}")

def acquire(timeout):
    return node.rate_limit("partner", 2 / 60).acquire(timeout=timeout)
"""


@pytest.fixture(autouse=True)
def programs():
    write_manual_programs()
    Path("jobs.py").write_text(JOBS)


@pytest.fixture
def redis_url(cleanup):
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    server = start_group(command, stdout=subprocess.PIPE, text=True)
    cleanup.callback(kill_group, server)
    assert any("Ready to accept" in line for line in server.stdout)
    return f"redis://127.0.0.1:{port}"


@pytest.fixture
def stream(node):
    return node.start().subscribe("jobs")


def start(cleanup, command, **environment):
    process = start_group(shlex.split(command), env={"PYTHONPATH": os.getcwd(), **environment})
    cleanup.callback(kill_group, process)
    return process


def assert_nothing_is_lost(node, stream):
    items = [stream.get(PATIENCE) for _ in range(2 * JOB_COUNT)]
    assert all(isinstance(item, Message) for item in items), items
    assert {item.value.decode() for item in items} == {f"{n}{half}" for n in range(JOB_COUNT) for half in "ab"}
    # A process that has crashed would still count as live.
    assert node.members() == [node.name]
    with pytest.raises(TimeoutError):
        stream.get(0)


def run_rq_jobs(cleanup, redis_url, function, arguments):
    queue = rq.Queue(connection=redis.from_url(redis_url))
    jobs = [queue.enqueue(function, argument) for argument in arguments]
    assert start(cleanup, f"{commands('rq worker')} --burst --url {redis_url}").wait(2 * PATIENCE) == 0
    return [job.return_value() for job in jobs]


def test_rq(cleanup, redis_url, node, stream):
    run_rq_jobs(cleanup, redis_url, "jobs.publish", range(JOB_COUNT))
    assert_nothing_is_lost(node, stream)


def test_rq_jobs_get_no_free_token(cleanup, redis_url, node):
    limit = node.rate_limit("partner", 2 / 60)
    assert limit.acquire()
    assert run_rq_jobs(cleanup, redis_url, "jobs.acquire", [0] * JOB_COUNT) == [False] * JOB_COUNT


def test_rq_jobs_share_one_limit_without_another_process(cleanup, redis_url):
    assert run_rq_jobs(cleanup, redis_url, "jobs.acquire", [0] * JOB_COUNT).count(True) <= 1


@pytest.mark.slow
def test_rq_job_that_waits_is_admitted(cleanup, redis_url, node):
    limit = node.rate_limit("partner", 2 / 60)
    assert limit.acquire()
    assert run_rq_jobs(cleanup, redis_url, "jobs.acquire", [None]) == [True]


def test_celery(cleanup, redis_url, node, stream):
    with open("tasks.py", "a") as tasks:
        tasks.write("import jobs\npublish = app.task(jobs.publish)\n")
    environment = {"CELERY_BROKER_URL": redis_url, "CELERY_RESULT_BACKEND": redis_url, "C_FORCE_ROOT": "1"}
    worker = start(cleanup, "celery --app tasks worker --concurrency 2 --max-tasks-per-child 1", **environment)
    script = f"import celery, tasks; celery.group(map(tasks.publish.s, range({JOB_COUNT})))().get()"
    assert start(cleanup, shlex.join([sys.executable, "-c", script]), **environment).wait(2 * PATIENCE) == 0
    worker.terminate()
    worker.wait(PATIENCE)
    assert_nothing_is_lost(node, stream)


@pytest.mark.parametrize(
    "command",
    [
        "gunicorn --worker-class uvicorn_worker.UvicornWorker --bind 127.0.0.1:{port} asgi:application",
        pytest.param("uvicorn --workers 2 --port {port} asgi:application", marks=pytest.mark.slow),
    ],
    ids=["gunicorn", "uvicorn"],
)
def test_django_on_uvicorn_workers(cleanup, node, stream, command):
    write_django_project()
    Path("gunicorn.conf.py").unlink()
    port = free_port()
    server = start(cleanup, command.format(port=port), DJANGO_SETTINGS_MODULE="settings")
    for number in range(JOB_COUNT):
        wait_until(lambda number=number: http_status(port, f"/{number}") == 200)
        # Both servers replace their workers in this way.
        pid = int(Path("pid").read_text())
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda pid=pid: not Path(f"/proc/{pid}").exists())
    server.terminate()
    server.wait(PATIENCE)
    assert_nothing_is_lost(node, stream)
