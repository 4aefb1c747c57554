"""The manual's recipes for workers that skip `atexit`, under real RQ, Celery, uvicorn and gunicorn."""

import ast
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
    KEY,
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

def acquire_beside_parent(timeout):
    return acquire(timeout), len(node.members())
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
    path = os.pathsep.join([os.getcwd(), os.environ.get("PYTHONPATH", "")])
    process = start_group(shlex.split(command), env={"PYTHONPATH": path, **environment})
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


def test_rq_jobs_do_not_join_for_an_inherited_callback(cleanup, redis_url):
    Path("idle.py").write_text(
        "import threading, time, shop\n"
        "def has_node(_):\n"
        "    time.sleep(1)\n"
        "    return any(thread.name == 'tidings' for thread in threading.enumerate())\n"
    )
    assert run_rq_jobs(cleanup, redis_url, "idle.has_node", [0]) == [False]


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


def run_celery_tasks(cleanup, redis_url, function, arguments, concurrency=1):
    with open("tasks.py", "a") as tasks:
        tasks.write(f"import jobs\ntask = app.task(jobs.{function})\n")
    environment = {"CELERY_BROKER_URL": redis_url, "CELERY_RESULT_BACKEND": redis_url, "C_FORCE_ROOT": "1"}
    command = f"celery --app tasks worker --concurrency {concurrency} --max-tasks-per-child 1"
    worker = start(cleanup, command, **environment)
    results = f"celery.group(map(tasks.task.s, {arguments}))().get()"
    script = f"import celery, tasks; tasks.node.close(); print({results}, file=open('out', 'w'))"
    assert start(cleanup, shlex.join([sys.executable, "-c", script]), **environment).wait(2 * PATIENCE) == 0
    worker.terminate()
    worker.wait(PATIENCE)
    return ast.literal_eval(Path("out").read_text())


def listen_in(program, **settings):
    """Gives the node of one of the manual's programs the settings of a host in a network."""
    path = Path(program)
    path.write_text(path.read_text().replace('Node("shop")', f'Node("shop", key={KEY!r}, **{settings})'))


@pytest.mark.parametrize("is_on_network", [False, True])
def test_celery_parent_keeps_the_limit_for_its_children(cleanup, redis_url, is_on_network):
    if is_on_network:
        listen_in("shop.py", listen=f"127.0.0.1:{free_port()}")
    results = run_celery_tasks(cleanup, redis_url, "acquire_beside_parent", [0] * 8)
    assert [member_count for _, member_count in results] == [2] * 8
    assert sum(is_admitted for is_admitted, _ in results) <= 1


def test_fastapi_outlasts_a_late_host(cleanup, new_node):
    gossip_port, port = free_port(), free_port()
    seeds = [f"127.0.0.1:{gossip_port}"]
    listen_in("api.py", listen=f"127.0.0.2:{gossip_port}", seeds=seeds)
    server = start(cleanup, f"uvicorn --workers 2 --port {port} login_api:app")
    # A worker serves only once its start has failed.
    wait_until(lambda: server.poll() is not None or http_status(port, "/openapi.json") == 200)
    assert server.poll() is None
    seed = new_node(data_dir="seed", listen=seeds[0], seeds=seeds, key=KEY).start()
    wait_until(lambda: len(seed.members()) == 3)
    wait_until(lambda: http_status(port, "/login") == 200)
    wait_until(lambda: http_status(port, "/login") == 429)
    server.terminate()
    server.wait(PATIENCE)
    assert seed.members() == [seed.name]


def test_celery(cleanup, redis_url, node, stream):
    run_celery_tasks(cleanup, redis_url, "publish", range(JOB_COUNT), concurrency=2)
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
