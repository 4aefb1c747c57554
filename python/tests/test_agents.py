"""Workers in a cluster with a real agent."""

import signal
import subprocess
from pathlib import Path

import pytest
from harness import (
    AGENT,
    KEY,
    OTHER_KEY,
    PATIENCE,
    commands,
    free_port,
    http_status,
    kill_group,
    manual_blocks,
    start_group,
    wait_until,
    write_manual_programs,
)

import tidings
from tidings._native import fingerprints


class Agent:
    # The name looks like a worker's.
    name = "ops-202401-1"

    def __init__(self, cleanup):
        self.address = f"127.0.0.1:{free_port()}"
        self._environment = {"TIDINGS_API": f"127.0.0.1:{free_port()}"}
        Path("shop.key").touch(0o600)
        Path("shop.key").write_text(KEY)
        flags = f"--name {self.name} --cluster shop --key-file shop.key --listen {self.address} --data-dir agent"
        cleanup.callback(kill_group, start_group([AGENT, "agent", *flags.split()], env=self._environment))
        self.run("tidings wait --shared; tidings shared set flags/new-cart on")

    def run(self, script):
        process = start_group(["bash", "-ec", script], env=self._environment, stdout=subprocess.PIPE, text=True)
        output, _ = process.communicate(timeout=2 * PATIENCE)
        assert process.returncode == 0
        return output

    def workers(self):
        rows = [line.split() for line in self.run("tidings keyring list").splitlines()]
        return {row[0] for row in rows if row[1:2] == ["live"]} - {self.name}

    def rotate_key(self):
        """Follows the manual, and returns the new key."""
        [block] = [block for block in manual_blocks("console", "docs/security.md") if "keyring install" in block]
        self.run(block.replace("$ ", "").replace("1f007390", fingerprints(KEY)[0]))
        return Path("new").read_text()


@pytest.fixture
def agent(cleanup):
    return Agent(cleanup)


@pytest.fixture
def settings(agent):
    return {"listen": f"127.0.0.2:{free_port()}", "seeds": [agent.address], "key": KEY}


def test_route_never_returns_an_agent(agent, settings, new_node):
    nodes = [new_node(**settings).start() for _ in range(2)]
    names = {node.name for node in nodes}
    for node in nodes:
        wait_until(lambda node=node: set(node.members()) == {agent.name, *names})
        wait_until(lambda node=node: {node.route(str(key)) for key in range(100)} >= names)
        assert {node.route(str(key)) for key in range(100)} == names


def test_gunicorn_reloads_after_a_rotation(cleanup, agent, settings, new_node):
    write_manual_programs()
    Path("shop.py").write_text(Path("shop.py").read_text().replace('Node("shop")', f'Node("shop", **{settings})'))
    port = free_port()
    server = start_group(commands("shop:app").replace("8000", str(port)).replace("--workers 4", "--workers 2").split())
    cleanup.callback(kill_group, server)
    wait_until(lambda: len(agent.workers()) == 2)
    # A script that has left must not block the rotation.
    with new_node(**settings):
        wait_until(lambda: len(agent.workers()) == 3)
    agent.rotate_key()
    old_pids = Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split()
    server.send_signal(signal.SIGHUP)
    wait_until(lambda: not any(Path("/proc", pid).exists() for pid in old_pids))
    wait_until(lambda: len(agent.workers()) == 2)
    wait_until(lambda: http_status(port, "/cart") == 200)
    assert fingerprints(KEY)[0] not in agent.run("tidings keyring list")


def test_saved_keys_stand_in_for_the_old_key_only(agent, settings, new_node, directory):
    with new_node(**settings) as node:
        wait_until(lambda: agent.workers() == {node.name})
        assert list(directory.glob("keyring*")) == []
        new_key = agent.rotate_key()
        assert node.warnings() == []
        [saved] = directory.glob("keyring*")
        assert saved.stat().st_mode & 0o077 == 0
        saved.unlink()
        wait_until(saved.exists)
    for run, key in enumerate([KEY, new_key]):
        with new_node(**settings | {"key": key}) as node:
            agent.run(f"tidings shared set run {run}")
            wait_until(lambda node=node, run=run: node.get("run") == b"%d" % run)
    with pytest.raises(tidings.Error, match="another installation"):
        new_node(**settings | {"key": OTHER_KEY}).start()


@pytest.mark.parametrize("is_restart", [False, True], ids=["newcomer", "restart"])
def test_rotated_keys_outlast_a_deletion(agent, settings, new_node, directory, is_restart):
    with new_node(**settings) as node:
        wait_until(lambda: agent.workers() == {node.name})
        new_key = agent.rotate_key()
    running = new_node(**settings).start()
    # The node has then just looked for deleted files, so its next look is as far away as possible.
    [saved] = directory.glob("keyring-*")
    saved.unlink()
    wait_until(saved.exists)
    subprocess.run(["rm", "-rf", *directory.iterdir()], check=True)
    if is_restart:
        running.close()
    for run, key in enumerate([KEY, new_key]):
        with new_node(**settings | {"key": key}) as node:
            agent.run(f"tidings shared set run {run}")
            wait_until(lambda node=node, run=run: node.get("run") == b"%d" % run)


def test_host_without_a_live_worker_blocks_a_rotation(agent, settings, new_node):
    with new_node(**settings) as node:
        name = node.name
        wait_until(lambda: agent.workers() == {name})
    agent.run("tidings keyring generate >new; tidings keyring install new")
    assert name in agent.run("! tidings keyring use new 2>&1")
