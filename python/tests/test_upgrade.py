"""A rolling upgrade of three agents and two gunicorn hosts from the last release, and a rollback, under load.

`RELEASED_AGENT` names that release's executable, and `RELEASED_PACKAGE` the directory that has its package.
"""

import contextlib
import http.client
import itertools
import json
import os
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import AGENT, KEY, PATIENCE, free_port, kill_group, start_group, wait_until

pytestmark = pytest.mark.slow

NAMES_PER_CLIENT = 40
# It serves the keys and counters under the same paths as an agent.
APPLICATION = """
import json, pathlib, sys
sys.path.insert(0, pathlib.Path(__file__).with_name("package").read_text())
import tidings

node = tidings.Node("shop", **{settings}).start()

def wsgi(environ, start_response):
    key = environ["PATH_INFO"].removeprefix("/v1/shared/")
    status, body = "200 OK", {{"confirmed": True}}
    try:
        if key.startswith("/v1/counters/"):
            amount = int(environ["REQUEST_METHOD"] == "POST")
            body = {{"value": node.counters.increment(key.removeprefix("/v1/counters/"), 3600, amount).value}}
        elif environ["REQUEST_METHOD"] == "PUT":
            node.set(key, environ["wsgi.input"].read(), 2)
        elif environ["REQUEST_METHOD"] == "DELETE":
            node.delete(key, 2)
        elif (value := node.get(key)) is None:
            status = "404 Not Found"
        else:
            body = {{"value": value.decode()}}
    except TimeoutError:
        body = {{"confirmed": False}}
    except tidings.Error:
        status = "503 Service Unavailable"
    start_response(status, [])
    return [json.dumps(body).encode()]
"""


class Host:
    def __init__(self, number):
        self.name = f"host-{number}"
        self.address = f"127.0.0.{number}:{free_port()}"
        self.port = free_port()
        self.process = None
        self.confirmed_count = 0
        self.increment_count = 0
        # For each key, the value of its last confirmed write and those of the later ones. `None` is a deletion.
        self.allowed = {}

    def request(self, method, key, value=None):
        return self.fetch(method, f"/v1/shared/{key}" + ("" if method == "GET" else "?wait=2s"), value)

    def fetch(self, method, path, body=None):
        """Returns the status and the JSON of the response, or no status if the connection fails."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
            connection.request(method, path, body)
            response = connection.getresponse()
            return response.status, json.load(response)
        return None, {}

    def has(self, allowed):
        responses = ((self.request("GET", key), values) for key, values in allowed.items())
        return all(status in (200, 404) and body.get("value") in values for (status, body), values in responses)

    def has_increments_of(self, host):
        return self.fetch("GET", f"/v1/counters/{host.name}")[1].get("value", 0) >= host.increment_count

    def check_lookup(self):
        pass

    def run_client(self, stop):
        for number in itertools.count():
            key = f"{self.name}/{number % NAMES_PER_CLIENT}"
            value = None if number >= NAMES_PER_CLIENT and number % 3 == 0 else str(number)
            _, body = self.request("PUT" if value else "DELETE", key, value)
            if body.get("confirmed"):
                self.allowed[key] = set()
                self.confirmed_count += 1
            self.allowed.setdefault(key, {None}).add(value)
            status, body = self.request("GET", "permanent")
            assert status in (None, 503) or body.get("value") == "yes", (self.name, status, body)
            self.increment_count += self.fetch("POST", f"/v1/counters/{self.name}?ttl=1h")[0] == 200
            self.check_lookup()
            if stop.wait(0.02):
                return


class AgentHost(Host):
    def run(self, script):
        process = start_group(["bash", "-ec", script], env=self.environment(), stdout=subprocess.PIPE, text=True)
        output, _ = process.communicate(timeout=2 * PATIENCE)
        assert process.returncode == 0
        return output

    def check_lookup(self):
        status, body = self.fetch("GET", "/v1/services/web/pick")
        assert status in (None, 503) or status == 200 and body, (self.name, status, body)

    def environment(self):
        return {"TIDINGS_API": f"127.0.0.1:{self.port}"}

    def stop(self):
        if self.process:
            self.process.terminate()
            self.process.wait(PATIENCE)

    def start(self, seeds, is_released):
        self.stop()
        flags = f"--name {self.name} --cluster shop --key-file key --listen {self.address} --data-dir {self.name}"
        program = os.environ["RELEASED_AGENT"] if is_released else AGENT
        command = [program, "agent", *flags.split(), *(f"--seed={seed}" for seed in seeds)]
        self.process = start_group(command, env=self.environment())


class PythonHost(Host):
    def workers(self):
        return set(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split())

    def start(self, seeds, is_released):
        """Starts gunicorn, or reloads it, so that workers of both releases briefly share the directory."""
        directory = Path(self.name).absolute()
        directory.mkdir(exist_ok=True)
        (directory / "package").write_text(os.environ["RELEASED_PACKAGE"] if is_released else str(directory))
        if self.process:
            old_workers = self.workers()
            self.process.send_signal(signal.SIGHUP)
            wait_until(lambda: old_workers.isdisjoint(self.workers()))
            return
        settings = {"data_dir": str(directory), "listen": self.address, "seeds": seeds, "key": KEY}
        (directory / "app.py").write_text(APPLICATION.format(settings=settings))
        command = f"gunicorn app:wsgi --workers 2 --bind 127.0.0.1:{self.port}"
        self.process = start_group(command.split(), cwd=directory)


class Cluster:
    def __init__(self, cleanup):
        Path("key").touch(0o600)
        Path("key").write_text(KEY)
        self.agents = [AgentHost(number) for number in (1, 2, 3)]
        self.hosts = [*self.agents, PythonHost(4), PythonHost(5)]
        self.seeds = [agent.address for agent in self.agents]
        cleanup.callback(lambda: [kill_group(host.process) for host in self.hosts if host.process])
        for agent in self.agents:
            agent.start(self.seeds, is_released=True)
        self.agents[0].run("tidings wait --members 3 --shared; tidings shared set permanent yes")
        for agent in self.agents:
            agent.run("tidings service register web --address 127.0.0.1:1")
        for agent in self.agents:
            agent.run("tidings wait --service web=3")
        self.roll(self.hosts[3:], is_released=True)

    def roll(self, hosts, is_released, between=lambda: None):
        for host in hosts:
            host.start(self.seeds, is_released)
            wait_until(lambda host=host: host.has({"permanent": {"yes"}}))
            between()

    def roll_under_writes(self, hosts, is_released):
        def wait_for_writes():
            for host, count in [(host, host.confirmed_count) for host in self.hosts]:
                wait_until(lambda host=host, count=count: host.confirmed_count > count + 50)

        stop = threading.Event()
        with ThreadPoolExecutor(len(self.hosts)) as pool:
            clients = [pool.submit(host.run_client, stop) for host in self.hosts]
            try:
                wait_for_writes()
                self.roll(hosts, is_released, wait_for_writes)
            finally:
                stop.set()
        for client in clients:
            client.result()
        for reader, writer in itertools.product(self.hosts, repeat=2):
            wait_until(lambda reader=reader, writer=writer: reader.has(writer.allowed))
            wait_until(lambda reader=reader, writer=writer: reader.has_increments_of(writer))

    def releases(self):
        members = map(json.loads, self.agents[0].run("tidings members -o jsonl").splitlines())
        return {member.get("release") for member in members if member["state"] == "live"}


@pytest.mark.parametrize("order", [[0, 1, 2, 3, 4], [3, 0, 4, 1, 2]], ids=["agents first", "an agent last"])
def test_upgrade_and_rollback_lose_and_deny_nothing(cleanup, order):
    cluster = Cluster(cleanup)
    [released] = wait_until(lambda: cluster.releases() - {None})
    hosts = [cluster.hosts[index] for index in order]
    cluster.roll_under_writes(hosts, is_released=False)
    assert released not in cluster.releases()
    cluster.roll_under_writes(hosts, is_released=True)
    assert cluster.releases() == {released}
