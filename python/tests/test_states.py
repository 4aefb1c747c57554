"""Drives an agent and a worker through the four states, and checks the table in docs/readiness.md."""

import http.client
import json
import re
import signal
import socket
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from harness import AGENT, KEY, PATIENCE, WorkerError, free_port, kill_group, start_group, wait_until

COMMANDS = {
    "look up": "pick web",
    "route": "route some-key",
    "read": "shared get color",
    "write": "shared set size 9 --wait 1s",
    "push": "shared import keys.json --wait 1s",
    "export": "shared export",
    "preview": "shared import keys.json --dry-run",
    "converge": "wait --converged --timeout 0s",
    "count": "counter increment logins --ttl 1h",
    "clear": "counter clear logins",
    "publish": "publish news hello",
}
KEYS = json.dumps({"keys": [{"key": "size", "value": "10"}]})
REQUESTS = {
    "look up": ("GET", "/v1/services/web/pick"),
    "route": ("GET", "/v1/route/some-key"),
    "read": ("GET", "/v1/shared/color"),
    "write": ("PUT", "/v1/shared/size?wait=1s", "9"),
    "push": ("POST", "/v1/shared?wait=1s", KEYS),
    "preview": ("POST", "/v1/shared?dry_run=true", KEYS),
    "count": ("POST", "/v1/counters/logins?ttl=1h"),
    "clear": ("DELETE", "/v1/counters/logins"),
    "publish": ("POST", "/v1/topics/news", "hello"),
}
CONSUL_REQUESTS = {"look up": ("GET", "/v1/health/service/web"), "read": ("GET", "/v1/kv/color")}
CALLS = {
    "route": "node.route('some-key')",
    "read": "node.get('color')",
    "write": "node.set('size', '9', timeout=60)",
    "count": "node.counters.increment('logins', ttl=60).value",
    "clear": "node.counters.clear('logins')",
}

IN_CONTACT = dict.fromkeys(COMMANDS, "answers")
STARTING = dict.fromkeys(COMMANDS, "fails") | {"publish": "flagged"}
CUT_OFF = dict.fromkeys(COMMANDS, "flagged") | dict.fromkeys(["export", "preview", "converge"], "fails")
STOPPING = {operation: "fails" for operation in COMMANDS if operation != "publish"} | {"read": "answers"}


class Agent:
    def __init__(self, cleanup, address, seed, flags="--ready-alone-after never", data_dir=None):
        self.api, self.consul, self.dns = free_port(), free_port(), free_port()
        name = "agent-" + address.partition(":")[0].rpartition(".")[2]
        flags += f" --name {name} --cluster shop --key-file key --listen {address} --seed {seed}"
        flags += f" --data-dir {data_dir or name}"
        ports = f"--consul 127.0.0.1:{self.consul} --consul-kv on --dns 127.0.0.1:{self.dns}"
        self.environment = {"TIDINGS_API": f"127.0.0.1:{self.api}"}
        self.process = start_group([AGENT, "agent", *flags.split(), *ports.split()], env=self.environment)
        cleanup.callback(kill_group, self.process)
        self.run("wait --at-least 1")

    def start_command(self, command):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        return start_group([AGENT, *command.split()], env=self.environment, **pipes)

    def run(self, command):
        process = self.start_command(command)
        output, log = process.communicate(timeout=PATIENCE)
        assert process.returncode == 0, log
        return output

    def status(self):
        return json.loads(request(self.api, "GET", "/v1/status")[1])

    def ask_command_line(self, operation):
        process = self.start_command(COMMANDS[operation])
        _, log = process.communicate(timeout=PATIENCE)
        if process.returncode == 0:
            return "flagged" if "warning" in log else "answers"
        return "flagged" if process.returncode == 4 and operation != "converge" else "fails"

    def ask_http(self, operation):
        response, body = request(self.api, *REQUESTS[operation])
        assert response.status in (200, 201, 202, 503), body
        has_flag_in_body = re.search(rb'"(cut_off|doubtful)":true|"warning":', body)
        is_flagged = response.getheader("tidings-warning") or has_flag_in_body
        return "fails" if response.status == 503 else "flagged" if is_flagged else "answers"

    def ask_consul(self, operation):
        response, body = request(self.consul, *CONSUL_REQUESTS[operation])
        if response.status >= 500:
            return "fails"
        assert json.loads(body)
        return "flagged" if response.getheader("x-consul-knownleader") == "false" else "answers"

    def ask_dns(self):
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(PATIENCE)
            question = b"\3web\7service\7tidings\0\0\1\0\1"
            client.sendto(b"\0\1\0\0\0\1" + bytes(6) + question, ("127.0.0.1", self.dns))
            reply = client.recv(512)
        return {(0, 1): "answers", (2, 0): "fails"}[reply[3] & 15, reply[7]]

    def check(self, column):
        interfaces = [(self.ask_command_line, COMMANDS), (self.ask_http, REQUESTS), (self.ask_consul, CONSUL_REQUESTS)]
        questions = [(ask, name) for ask, operations in interfaces for name in operations if name in column]
        # DNS has no room for a flag.
        assert self.ask_dns() == column["look up"].replace("flagged", "answers")
        answers = {(ask.__name__, name): ask(name) for ask, name in questions}
        assert answers == {(ask.__name__, name): column[name] for ask, name in questions}


def request(port, method, path, body=None):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response, response.read()


def ask_worker(worker):
    """Returns the result of each call, or the name of its exception."""
    results = {}
    for operation, call in CALLS.items():
        try:
            results[operation] = worker.run(call)
        except WorkerError as error:
            results[operation] = str(error).partition(":")[0]
    return results


@pytest.fixture(autouse=True)
def key_file():
    Path("key").touch(0o600)
    Path("key").write_text(KEY)


def test_every_interface_follows_the_state(cleanup, new_worker):
    Path("keys.json").write_text(KEYS)
    addresses = [f"127.0.0.{machine}:{free_port()}" for machine in (1, 2, 3)]
    agent = Agent(cleanup, addresses[0], seed=addresses[1])
    worker = new_worker(listen=f"127.0.0.1:{free_port()}", seeds=[addresses[1]], key=KEY)
    worker.run("tidings._lifecycle.START_TIMEOUT = 0")
    agent.check(STARTING)
    assert set(ask_worker(worker).values()) == {"NotReady"}

    peers = [Agent(cleanup, address, seed=addresses[1]) for address in addresses[1:]]
    worker.run("_ = node.start(60)")
    agent.run("wait --shared --members 4")
    agent.run("shared set color red")
    peers[0].run("service register web --address 127.0.0.2:80")
    agent.run("wait --service web --converged")
    wait_until(lambda: agent.ask_command_line("converge") == "answers" and worker.run("node.get('color')"))
    agent.check({operation: "answers" for operation in IN_CONTACT if operation != "converge"})
    in_contact = ask_worker(worker)
    assert (in_contact["read"], in_contact["write"], worker.run("node.warnings()")) == (b"red", True, [])

    for peer in peers:
        peer.process.send_signal(signal.SIGSTOP)
    wait_until(lambda: agent.status()["unreachable"] == 2 and agent.ask_http("count") == "flagged")
    agent.check(CUT_OFF)
    cut_off = ask_worker(worker)
    assert (cut_off["route"], cut_off["read"], cut_off["write"]) == (in_contact["route"], b"red", False)
    assert isinstance(cut_off["count"], int)
    assert "cannot reach" in " ".join(worker.run("node.warnings()"))

    for peer in peers:
        peer.process.send_signal(signal.SIGCONT)
    agent.run("wait --converged --members 4")
    worker.run("node.close()")
    assert set(ask_worker(worker).values()) == {"Closed"}
    # The handover of this count waits for the peers, and so keeps the agent stopping.
    for peer in peers:
        peer.process.send_signal(signal.SIGSTOP)
    agent.run(COMMANDS["count"])
    leave = agent.start_command("leave")
    wait_until(lambda: agent.status().get("stopping"))
    agent.check(STOPPING)
    leave.communicate(timeout=PATIENCE)


@pytest.mark.parametrize("restarts", [False, True], ids=["unreachable", "missing"])
def test_workers_are_counted_and_removed_with_their_machine(cleanup, new_worker, restarts):
    address = f"127.0.0.1:{free_port()}"
    agent = Agent(cleanup, address, seed=address, flags="")
    listen = f"127.0.0.2:{free_port()}"
    workers = [new_worker(listen=listen, seeds=[address], key=KEY) for _ in range(2)]
    names = [worker.run("node.start(60).name") for worker in workers]
    agent.run("wait --members 3 --at-least 2")
    assert agent.start_command("wait --at-least 3 --timeout 0s").wait() == 4
    for worker in workers:
        worker.kill()
    wait_until(lambda: agent.status()["unreachable"] == 2)
    if restarts:
        agent.run("leave")
        agent.process.wait(PATIENCE)
        agent = Agent(cleanup, address, seed=address, flags="")
        assert agent.status()["missing"] == names
    agent.run(f"remove {names[0]}")
    wait_until(lambda: not agent.status()["unreachable"] and not agent.status().get("missing"))
    agent.run(f"remove {names[1]}")


def test_agent_that_saw_a_host_leave_ignores_a_worker_that_misses_it(cleanup, new_worker):
    address = f"127.0.0.1:{free_port()}"
    # With a disk, the agent could tell the worker that no other machine is left.
    agent = Agent(cleanup, address, seed=address, flags="", data_dir="off")
    arguments = [{"data_dir": f"host-{host}", "listen": f"127.0.0.{host}:{free_port()}"} for host in (2, 1)]
    remote, local = [new_worker(seeds=[address], key=KEY, **each) for each in arguments]
    for worker in (remote, local):
        worker.run("node.set('color', 'red')")
    for worker in (local, remote):
        worker.run("node.close()")
    assert local.run("node.start(60).set('color', 'blue')") is False
    agent.run("shared set color green")
    agent.run("shared export")


def test_workers_forget_a_host_that_their_agent_has_removed(cleanup, new_worker, tmp_path):
    address = f"127.0.0.1:{free_port()}"
    local = Agent(cleanup, address, address)
    remote = Agent(cleanup, f"127.0.0.2:{free_port()}", address)
    local.run("wait --at-least 2 --shared")
    arguments = {"data_dir": "workers", "listen": f"127.0.0.1:{free_port()}", "seeds": [address], "key": KEY}
    worker = new_worker(**arguments)
    assert worker.run("node.start(60).set('color', 'red', timeout=60)") is True
    wait_until((tmp_path / "workers/shop/other-hosts").exists)
    worker.exit()
    kill_group(remote.process)
    wait_until(lambda: local.status()["unreachable"])
    local.run("remove agent-2")
    worker = new_worker(**arguments)
    wait_until(lambda: worker.run("node.start(60).set('color', 'blue', timeout=60)"))
