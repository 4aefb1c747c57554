"""In which processes a callback starts its node, under real servers."""

import os
import shlex
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

import pytest
from harness import (
    PATIENCE,
    free_port,
    http_status,
    kill_group,
    run_script,
    start_group,
    wait_until,
    write_manual_programs,
)

# Adds routes to the guide's `shop.py` that cache a price, and never use the node.
CACHING_ROUTES = """
import os, pathlib, uvicorn.middleware.wsgi

@app.get("/price")
def price():
    return f"{os.getpid()} {prices.setdefault('7', pathlib.Path('price').read_text())}"

asgi = uvicorn.middleware.wsgi.WSGIMiddleware(app)
"""
PAUSING_MASTER = "import time\ndef when_ready(server): time.sleep(5)\n"
UWSGI = "uwsgi --master --processes 4 --lazy-apps --enable-threads --module shop:app --http-socket 127.0.0.1:{port}"
UVICORN_SCRIPT = """
import sys, uvicorn, shop
if __name__ == "__main__":
    uvicorn.run("shop:asgi", workers=4, port=int(sys.argv[1]))
"""
GUNICORN_SCRIPT = """
import sys, gunicorn.app.base, shop

class Server(gunicorn.app.base.BaseApplication):
    def load_config(self):
        self.cfg.set("workers", 4)
        self.cfg.set("bind", f"127.0.0.1:{sys.argv[1]}")
        self.cfg.set("control_socket_disable", True)

    def load(self):
        return shop.app

Server().run()
"""
LAUNCHING_LINES = """
if __name__ == "__main__":
    import sys
    uvicorn.run("shop:asgi", workers=4, port=int(sys.argv[1]))
"""


@pytest.fixture(autouse=True)
def programs():
    write_manual_programs()


def start(cleanup, command):
    process = start_group(shlex.split(command))
    cleanup.callback(kill_group, process)
    return process


def fetch_prices(port, workers):
    """Returns the price at each worker, asking until `workers` have answered."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    prices = {}

    def has_all():
        for _ in range(20):
            try:
                with opener.open(f"http://127.0.0.1:{port}/price", timeout=PATIENCE) as response:
                    pid, price = response.read().decode().split()
            except OSError:
                return False
            prices[int(pid)] = price
        return len(prices) >= workers

    wait_until(has_all)
    return set(prices.values())


@pytest.mark.parametrize(
    "command",
    [
        "gunicorn --workers 4 --bind 127.0.0.1:{port} shop:app",
        "gunicorn --workers 4 --bind 127.0.0.1:{port} --preload --config pausing.py shop:app",
        "uvicorn --workers 4 --port {port} shop:asgi",
        "python serve.py {port}",
        "python launch.py {port}",
        *(
            pytest.param(command, marks=pytest.mark.slow)
            for command in [
                "gunicorn --workers 4 --bind 127.0.0.1:{port} --worker-class gevent shop:app",
                "gunicorn --workers 4 --bind 127.0.0.1:{port} --worker-class gevent --preload shop:app",
                "python shop.py {port}",
                UWSGI,
            ]
        ),
    ],
)
def test_every_worker_and_no_master_gets_invalidations(cleanup, node, command):
    with open("shop.py", "a") as shop:
        shop.write(CACHING_ROUTES + LAUNCHING_LINES)
    Path("launch.py").write_text(GUNICORN_SCRIPT)
    Path("pausing.py").write_text(PAUSING_MASTER)
    Path("serve.py").write_text(UVICORN_SCRIPT)
    Path("price").write_text("old")
    node.start()
    port = free_port()
    server = start(cleanup, command.format(port=port))
    wait_until(lambda: len(node.members()) >= 5)
    assert fetch_prices(port, 2) == {"old"}
    Path("price").write_text("new")
    node.publish("stale-prices", "7")
    wait_until(lambda: fetch_prices(port, 2) == {"new"})
    wait_until(lambda: len(node.members()) == 5)
    assert not is_member(server.pid)


def is_member(pid):
    return any("slot-" in os.path.realpath(descriptor) for descriptor in Path(f"/proc/{pid}/fd").iterdir())


def test_plain_script_gets_its_keys(node):
    node.set("flags/dark", "on")
    output, _ = run_script("""
        flags = {}
        tidings.Node("shop").watch("flags/", flags.update)
        print(flags)
    """)
    assert output == "{'flags/dark': b'on'}\n"
    assert is_member(os.getpid())


@pytest.mark.parametrize("preload", ["", "--preload"])
def test_first_request_finds_the_watched_keys(cleanup, node, preload):
    node.set("price", "new")
    with open("shop.py", "a") as shop:
        shop.write(CACHING_ROUTES + "node.watch('', lambda keys: prices.update({'7': keys['price'].decode()}))\n")
    Path("shop.py").write_text(Path("shop.py").read_text().replace('node.subscribe("stale-prices", invalidate)', ""))
    Path("price").write_text("old")
    port = free_port()
    start(cleanup, f"gunicorn --bind 127.0.0.1:{port} {preload} shop:app")
    assert fetch_prices(port, 1) == {"new"}


def test_failed_start_is_logged_and_repeated():
    output, _ = run_script("""
        import logging, queue
        open("obstacle", "w").close()
        logging.getLogger("tidings").addFilter(lambda record: os.path.isfile("obstacle") and os.remove("obstacle"))
        states = queue.Queue()
        tidings.Node("shop", data_dir="obstacle").watch("", states.put)
        print(states.get())
    """)
    assert output == "{}\n"


POOL_SCRIPT = """
import multiprocessing, sys, threading, time
{early_import}

def count_node_threads(_):
    import shop
    time.sleep(1)
    return sum(thread.name == "tidings" for thread in threading.enumerate())

if __name__ == "__main__":
    with multiprocessing.get_context(sys.argv[1]).Pool(1) as pool:
        print(pool.map(count_node_threads, [0]))
"""


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
@pytest.mark.parametrize("early_import", ["import shop", ""])
def test_children_of_a_pool_do_not_join(method, early_import):
    Path("pool.py").write_text(POOL_SCRIPT.format(early_import=early_import))
    assert subprocess.check_output([sys.executable, "pool.py", method], text=True, timeout=PATIENCE) == "[0]\n"


def test_spawned_worker_has_its_keys_before_it_serves(node):
    node.set("flags/dark", "on")
    Path("granian.py").write_text("import sys\ndef serve(): print(sys.modules['__mp_main__'].flags)\n")
    Path("launch.py").write_text(
        "import granian, multiprocessing, tidings\n"
        "flags = {}\n"
        "tidings.Node('shop').watch('flags/', flags.update)\n"
        "if __name__ == '__main__':\n"
        "    multiprocessing.get_context('spawn').Process(target=granian.serve).start()\n"
    )
    output = subprocess.check_output([sys.executable, "launch.py"], text=True, timeout=PATIENCE)
    assert output == "{'flags/dark': b'on'}\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")
def test_script_that_runs_as_root_leaves_the_directory_to_its_workers(cleanup):
    state = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
    state.chmod(0o777)
    # The workers may be unable to read Python's own modules.
    Path("launch.py").write_text(
        "import encodings.idna"
        + GUNICORN_SCRIPT.replace("Server().run()", "shop.node.watch('', len)\nserver = Server()")
        + "server.cfg.set('user', 'nobody')\nserver.run()\n"
    )
    port = free_port()
    cleanup.callback(kill_group, start_group(["python", "launch.py", str(port)], env={"XDG_STATE_HOME": str(state)}))
    assert wait_until(lambda: http_status(port, "/cart")) == 200


def test_program_that_runs_a_server_in_a_child_keeps_its_callbacks(node):
    Path("uvicorn.py").write_text("def run(): pass\n")
    output, _ = run_script("""
        import multiprocessing, queue, uvicorn
        states = queue.Queue()
        tidings.Node("shop").watch("", states.put)
        multiprocessing.get_context("spawn").Process(target=uvicorn.run).start()
        states.get()
        tidings.Node("shop").set("color", "red")
        print(states.get(timeout=30))
    """)
    assert output == "{'color': b'red'}\n"
