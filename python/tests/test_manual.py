"""Runs the Python examples of the README and of `docs/python.md`. `test_install.py` covers the installation."""

import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
from harness import (
    KEY,
    PATIENCE,
    commands,
    free_port,
    kill_group,
    manual_blocks,
    start_group,
    wait_until,
    write_django_project,
    write_manual_programs,
)

pytestmark = pytest.mark.usefixtures("programs")

DJANGO_TEST = """
import django.test, shop

class FlagTest(django.test.SimpleTestCase):
    def test_flag(self):
        shop.node.set("flags/new-cart", "on")
"""
LOGIN_TEST = """
import pytest, tidings, login

@pytest.fixture
def client(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with tidings.Node("shop"):
        yield login.app.test_client()

@pytest.mark.parametrize("run", range(3))
def test_login(client, run):
    assert [client.get("/login").status_code for _ in range(6)] == [200] * 5 + [429]
"""


@pytest.fixture
def programs():
    write_manual_programs()


def run(script, **environment):
    process = start_group(["bash", "-ec", script], env=environment)
    try:
        assert process.wait(PATIENCE) == 0
    finally:
        kill_group(process)


def serve(cleanup, marker):
    """Starts a server of the manual, and returns a function that sends it a request."""
    port = free_port()
    cleanup.callback(kill_group, start_group(["bash", "-c", commands(marker).replace("8000", str(port))]))
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def request(path, method="GET"):
        try:
            with opener.open(urllib.request.Request(f"http://127.0.0.1:{port}{path}", method=method)) as response:
                return response.read().decode()
        except OSError:
            return None

    return request


def test_readme():
    [program] = manual_blocks("python", "README.md")
    assert subprocess.check_output([sys.executable, "-c", program], text=True, timeout=PATIENCE) == "b'on' True\n"


def test_flask_and_the_shell(cleanup, node):
    request = serve(cleanup, "shop:app")
    # The workers are members before they get a request.
    wait_until(lambda: len(node.members()) == 5)
    assert request("/cart") == "old cart"
    run(commands("python -c"))
    wait_until(lambda: request("/cart") == "new cart")
    stream = node.start().subscribe("stale-prices")
    assert request("/prices/7", "POST") == "changed"
    assert stream.get(PATIENCE).value == b"7"


def test_fastapi(cleanup, node):
    request = serve(cleanup, " api:app")
    assert wait_until(lambda: request("/flags/dark")) == '"off"'
    assert request("/flags/dark?value=on", "PUT") == "null"
    wait_until(lambda: node.get("flags/dark") == b"on")


@pytest.mark.parametrize("marker", ["login:app", "login_api:app"])
def test_limit_for_each_client(cleanup, node, marker):
    request = serve(cleanup, marker)
    assert wait_until(lambda: request("/login"))
    assert len(node.members()) > 1
    # All four workers together would admit twenty on their own.
    assert 4 <= sum(request("/login") is not None for _ in range(40)) < 19


def test_pytest_fixture(directory):
    run("pytest -q test_shop.py test_api.py")
    assert not directory.exists()


@pytest.mark.parametrize(
    "earlier_use",
    ["import shop", "import shop; shop.node.start()", "import login; login.app.test_client().get('/login')"],
)
def test_earlier_node_does_not_carry_counts_between_tests(earlier_use):
    Path("test_login.py").write_text(earlier_use + LOGIN_TEST)
    run("pytest -q test_login.py")


def test_fixture_moves_a_node_that_started_at_import(node):
    with open("shop.py", "a") as shop:
        shop.write("node.get('flags/new-cart')\n")
    run("pytest -q test_shop.py")
    assert node.get_prefix() == {}


def test_django_test_runner(directory):
    write_django_project()
    Path("test_flags.py").write_text(DJANGO_TEST)
    run("python -m django test --settings settings test_flags")
    assert not directory.exists()


def test_second_host_and_agent(cleanup):
    port = free_port()
    shared = {"SHOP_KEY": KEY, "SHOP_SEEDS": f"127.0.0.1:{port}", "SHOP_LISTEN": f"127.0.0.1:{port}"}
    watch = "import cluster\nfor keys in cluster.node.watch(): print(keys, flush=True)"
    outputs = []
    for host in ("127.0.0.1", "127.0.0.2"):
        environment = shared | {"SHOP_LISTEN": f"{host}:{port}", "SHOP_DATA_DIR": host}
        process = start_group(["python", "-c", watch], env=environment, stdout=subprocess.PIPE, text=True)
        cleanup.callback(kill_group, process)
        outputs.append(process.stdout)
    assert [output.readline() for output in outputs] == ["{}\n"] * 2
    api = f"127.0.0.1:{free_port()}"
    script = commands("tidings agent").replace(" &\n", " --listen 127.0.0.1:0 &\n")
    run(script, **shared, TIDINGS_API=api)
    assert [output.readline() for output in outputs] == ["{'flags/new-cart': b'on'}\n"] * 2
