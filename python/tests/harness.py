"""Processes and waits for the tests."""

import ast
import contextlib
import http.client
import os
import re
import signal
import socket
import subprocess
import sys
import textwrap
import time
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
AGENT = Path(os.environ.get("TIDINGS_AGENT", REPOSITORY / "target/debug/tidings"))
KEY = "A" * 43 + "="
OTHER_KEY = "B" * 42 + "A="
# Only a failing test waits this long.
PATIENCE = 60

_INTERPRETER = """
import ast, os, sys, tidings
for line in sys.stdin:
    code = ast.literal_eval(line)
    try:
        reply = ("ok", eval(code) if isinstance(ast.parse(code).body[0], ast.Expr) else exec(code))
    except Exception as error:
        reply = ("error", f"{type(error).__name__}: {error}")
    print(repr(reply), flush=True)
"""


class WorkerError(Exception):
    pass


class Worker:
    """A Python process that runs the code that it is sent."""

    def __init__(self, prefix=()):
        command = [*prefix, sys.executable, "-c", _INTERPRETER]
        self.process = start_group(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def send(self, code):
        print(repr(code), file=self.process.stdin, flush=True)

    def receive(self):
        outcome, value = ast.literal_eval(self.process.stdout.readline())
        if outcome == "error":
            raise WorkerError(value)
        return value

    def run(self, code):
        self.send(code)
        return self.receive()

    def exit(self):
        self.process.stdin.close()
        assert self.process.wait(PATIENCE) == 0

    def kill(self):
        kill_group(self.process)


def start_group(command, **arguments):
    # The tests' own environment has the servers, but must not configure an agent.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("TIDINGS_")}
    environment["PATH"] = f"{Path(sys.executable).parent}:{AGENT.parent}:{os.environ['PATH']}"
    # All gunicorn masters of a user would share one control socket, which can stall a master for half a minute.
    environment["GUNICORN_CMD_ARGS"] = "--no-control-socket"
    environment |= arguments.pop("env", {})
    return subprocess.Popen(command, start_new_session=True, env=environment, **arguments)


def kill_group(process):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def run_script(code):
    """Runs a program that must succeed, and returns its output and its log."""
    command = [sys.executable, "-c", "import asyncio, os, signal, threading, tidings\n" + textwrap.dedent(code)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout, result.stderr


def wait_until(condition):
    deadline = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition never became true"
        time.sleep(0.02)
    return result


def free_port():
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return listener.getsockname()[1]


def manual_blocks(language, page="docs/python.md"):
    return re.findall(rf"^```{language}\n(.*?)^```", (REPOSITORY / page).read_text(), re.DOTALL | re.MULTILINE)


def write_manual_programs():
    """Saves each program of the manual under the name in its first line."""
    for program in manual_blocks("python"):
        Path(program.split()[1]).write_text(program)


def commands(marker):
    """Returns the commands in the manual's only block that contains `marker`."""
    [block] = [block for block in manual_blocks("console") if marker in block]
    return block.replace("$ ", "")


def write_django_project():
    """Completes the manual's `settings.py` with a view that publishes its path twice, and saves its PID."""
    with open("settings.py", "a") as settings:
        settings.write('SECRET_KEY = "test"\nALLOWED_HOSTS = ["*"]\nROOT_URLCONF = "urls"\n')
    Path("urls.py").write_text("""
import django.http, django.urls, os, pathlib, shop

def view(request, number):
    pathlib.Path("pid").write_text(str(os.getpid()))
    for half in "ab":
        shop.node.publish("jobs", f"{number}{half}")
    return django.http.HttpResponse()

urlpatterns = [django.urls.path("<int:number>", view)]
""")


def http_status(port, path, source="127.0.0.1"):
    """Returns the status of a request from the address `source`, or `None` if the connection fails."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE, source_address=(source, 0))
    with contextlib.suppress(OSError), contextlib.closing(connection):
        connection.request("GET", path)
        return connection.getresponse().status
