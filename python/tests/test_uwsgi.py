"""uWSGI forks without Python's hooks, and finalises Python only while the process exits."""

import subprocess
from pathlib import Path

import pytest
from harness import PATIENCE, kill_group, start_group

pytestmark = pytest.mark.slow

PROGRAM = """
import atexit, tidings

node = tidings.Node("shop")
node.publish("news", "started")
atexit.register(node.publish, "news", "stopped")
application = print
"""


def start_uwsgi(cleanup, *flags):
    Path("app.py").write_text(PROGRAM)
    command = ["uwsgi", "--master", "--processes=2", "--socket=app.sock", "--die-on-term", "--need-app", "--module=app"]
    server = start_group([*command, *flags], stderr=subprocess.PIPE, text=True)
    cleanup.callback(kill_group, server)
    return server


def test_workers_publish_and_leave_at_exit(cleanup, node):
    stream = node.start().subscribe("news")
    server = start_uwsgi(cleanup, "--lazy-apps", "--hook-accepting=print:accepting")
    # A worker loses signals until it accepts requests, even after it has reported its application as ready.
    ready_lines = (line for line in server.stderr if line == "accepting\n")
    assert next(ready_lines) and next(ready_lines)
    server.terminate()
    assert "Panic" not in server.communicate(timeout=PATIENCE)[1]
    assert sorted(stream.get(PATIENCE).value for _ in range(4)) == [b"started"] * 2 + [b"stopped"] * 2
    assert node.members() == [node.name]


def test_master_refuses_to_start_a_node(cleanup):
    assert "pass --lazy-apps" in start_uwsgi(cleanup).communicate(timeout=PATIENCE)[1]
