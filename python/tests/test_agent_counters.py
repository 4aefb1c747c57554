"""Runs the recipe of `docs/counters.md`, in which Flask-Limiter and a script share a limit through an agent."""

import json
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

import flask
import flask_limiter.util
import pytest
import test_hosts
from harness import (
    AGENT,
    KEY,
    PATIENCE,
    REPOSITORY,
    free_port,
    kill_group,
    manual_blocks,
    start_group,
    wait_until,
    write_manual_programs,
)

import tidings.limits  # noqa: F401

PAGE = "docs/counters.md"
WORKERS = 2
# The manual's application on a host of a cluster, with a route that shows what a worker knows.
APPLICATION = """
import os, cluster
from login import app

@app.route("/count/<path:key>")
def count(key):
    return [os.getpid(), cluster.node.counters.get(key).value]
"""


@dataclass
class Host:
    address: str
    prefix: list[str]

    def run(self, *command):
        """Returns the output of a command, or `None` if it fails."""
        process = start_group([*self.prefix, *command], stdout=subprocess.PIPE, text=True, env={"no_proxy": "*"})
        output, _ = process.communicate(timeout=PATIENCE)
        return output if process.returncode == 0 else None


@pytest.fixture(params=["loopback", pytest.param("namespaces", marks=pytest.mark.slow)])
def hosts(request, cleanup):
    if request.param == "loopback":
        return [Host("127.0.0.1", [])] * 2
    # This is the function of the fixture, which would apply to all tests here if it were imported.
    test_hosts.network.__wrapped__(cleanup)
    return [Host(address, test_hosts.on(name)) for name, address in test_hosts.ADDRESSES.items()]


def test_flask_and_curl_share_a_limit_until_it_is_cleared(hosts, cleanup):
    flask_host, script_host = hosts
    write_manual_programs()
    Path("application.py").write_text(APPLICATION)
    Path("key").touch(0o600)
    Path("key").write_text(KEY)
    web, api = (f"127.0.0.1:{free_port()}" for _ in range(2))
    [script] = manual_blocks("sh", PAGE)
    Path("admit.sh").write_text(script.replace("127.0.0.1:8435", api))
    clear = manual_blocks("console", PAGE)[-1].replace("192.0.2.7", "127.0.0.1").split()[1:]
    key = clear[-1]

    seed = f"{flask_host.address}:{free_port()}"
    settings = {"SHOP_KEY": KEY, "SHOP_SEEDS": seed, "SHOP_LISTEN": seed, "SHOP_DATA_DIR": "flask"}
    gunicorn = ["gunicorn", "--workers", str(WORKERS), "--bind", web, "application:app"]
    cleanup.callback(kill_group, start_group([*flask_host.prefix, *gunicorn], env=settings))

    def wait_for_workers(count):
        informed = set()

        def are_all_informed():
            pid, value = json.loads(flask_host.run("curl", "-fs", f"http://{web}/count/{key}") or "[0, null]")
            informed.update([pid] if value == count else [])
            return len(informed) == WORKERS

        wait_until(are_all_informed)

    def wait_for_all(count):
        wait_for_workers(count)
        wait_until(lambda: script_host.run("tidings", "counter", "get", key, "--api", api) == f"{count}\n")

    def flask_admits():
        status = flask_host.run("curl", "-so", "/dev/null", "-w", "%{http_code}", f"http://{web}/login")
        return {"200": True, "429": False}[status]

    def script_admits():
        return script_host.run("sh", "admit.sh", "127.0.0.1") is not None

    wait_for_workers(0)
    flags = f"--name agent --cluster shop --key-file key --data-dir agent --listen {script_host.address}:0"
    agent = [*script_host.prefix, AGENT, "agent", *flags.split(), "--seed", seed, "--api", api]
    cleanup.callback(kill_group, start_group(agent))

    # The second round shows that the clear has restored the whole limit, whichever side opens the window.
    for first, second in ((flask_admits, script_admits), (script_admits, flask_admits)):
        answers = []
        for count, admits in enumerate([first, second] * 4):
            wait_for_all(count)
            answers.append(admits())
        assert answers == [True] * 5 + [False] * 3
        wait_for_all(8)
        assert script_host.run(*clear, "--api", api) == f"cleared {key}, which was at 8\n"


def test_flask_limiter_uses_the_documented_keys(node):
    app = flask.Flask(__name__)
    auth = flask.Blueprint("auth", __name__)
    limiter = flask_limiter.Limiter(flask_limiter.util.get_remote_address, app=app, storage_uri="tidings://shop")
    prefixed = flask_limiter.Limiter(lambda: "ann", app=app, storage_uri="tidings://shop", key_prefix="shop")
    for path, routes, limit in [
        ("/login", app, limiter.limit("5/minute")),
        ("/auth", auth, limiter.limit("100 per 2 hours")),
        ("/mail", app, limiter.shared_limit("5/minute", scope="mail")),
        ("/cart", app, prefixed.limit("5/minute")),
    ]:

        def view():
            return ""

        view.__name__ = view.__qualname__ = path[1:]
        routes.add_url_rule(path, "login" if routes is auth else None, limit(view))
    app.register_blueprint(auth)
    for path in ("/login", "/auth", "/mail", "/cart"):
        assert app.test_client().get(path, environ_base={"REMOTE_ADDR": "192.0.2.7"}).status_code == 200
    keys = re.findall(r"\| `(LIMITER/.*)` \|", (REPOSITORY / PAGE).read_text())
    assert [node.counters.get(key).value for key in [*keys, "LIMITER/shop/ann/cart/5/1/minute"]] == [1] * 4
