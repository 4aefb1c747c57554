"""Two hosts, of which one is switched off (docs/readiness.md)."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import KEY, free_port, http_status, kill_group, start_group, wait_until, write_manual_programs


@pytest.fixture
def start_worker(new_worker):
    port = free_port()
    seeds = [f"127.0.0.{host}:{port}" for host in (1, 2)]

    def start(host):
        worker = new_worker(data_dir=f"host-{host}", listen=seeds[host - 1], seeds=seeds, key=KEY)
        worker.send("_ = node.start(60)")
        return worker

    return start


@pytest.fixture
def hosts(start_worker):
    workers = [start_worker(1), start_worker(2)]
    for worker in workers:
        worker.receive()
    return workers


def test_second_worker_does_not_confirm_for_a_host_that_is_down(hosts, start_worker):
    first, remote = hosts
    start_worker(1).receive()
    assert first.run("node.set('color', 'red')") is True
    remote.process.send_signal(signal.SIGSTOP)
    assert first.run("node.set('color', 'blue', timeout=60)") is False
    remote.process.send_signal(signal.SIGCONT)
    wait_until(lambda: remote.run("node.get('color')") == b"blue")


def test_host_without_keys_restarts_while_the_other_is_down(hosts, start_worker, tmp_path):
    wait_until(lambda: list(tmp_path.glob("host-1/**/empty-store")))
    for worker in hosts:
        worker.kill()
    for name in ("first", "second"):
        worker = start_worker(1)
        worker.receive()
        assert worker.run(f"node.counters.increment({name!r}, ttl=60).value") == 1


def test_own_workers_do_not_confirm_until_the_other_host_is_given_up(new_worker, tmp_path):
    port = free_port()

    def start(host):
        arguments = {"listen": f"127.0.0.{host}:{port}", "seeds": [f"127.0.0.1:{port}"], "key": KEY}
        worker = new_worker(data_dir=f"host-{host}", **arguments)
        worker.run("_ = node.start(60)")
        return worker

    hosts = [start(1), start(2)]
    assert hosts[0].run("node.set('color', 'red')") is True
    record = tmp_path / "host-1/shop/other-hosts"
    wait_until(record.exists)
    for worker in hosts:
        worker.kill()
    workers = [start(1), start(1)]
    assert [worker.run("node.set('color', 'blue')") for worker in workers] == [False, False]
    assert "other-hosts" in workers[1].run("' '.join(node.warnings())")
    record.unlink()
    wait_until(lambda: workers[1].run("node.set('color', 'green')"))


@pytest.mark.slow
def test_limiter_without_keys_survives_a_reload_and_a_reboot_alone(cleanup, tmp_path):
    write_manual_programs()
    Path("app.py").write_text("import cluster\nfrom login import app\n")
    port = free_port()
    seeds = [f"127.0.0.{host}:{port}" for host in (1, 2)]
    http_ports = [free_port(), free_port()]

    def boot(host):
        settings = {"DATA_DIR": f"host-{host}", "LISTEN": seeds[host], "SEEDS": ",".join(seeds), "KEY": KEY}
        command = f"gunicorn --workers 4 --bind 127.0.0.1:{http_ports[host]} app:app"
        server = start_group(command.split(), env={f"SHOP_{name}": value for name, value in settings.items()})
        cleanup.callback(kill_group, server)
        return server

    def assert_limits(client):
        started_at = time.monotonic()
        assert wait_until(lambda: http_status(http_ports[0], "/login", client)) == 200
        print(f"served {client} after {time.monotonic() - started_at:.1f} s")
        statuses = [http_status(http_ports[0], "/login", client) for _ in range(20)]
        print(f"limited it after {time.monotonic() - started_at:.1f} s, and admitted {1 + statuses.count(200)}")
        assert set(statuses) == {200, 429}

    def workers(server):
        return set(Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split())

    server, other = boot(0), boot(1)
    with ThreadPoolExecutor() as pool:
        assert set(pool.map(lambda port: wait_until(lambda: http_status(port, "/login")), http_ports)) == {200}
    wait_until(lambda: list(tmp_path.glob("host-0/**/empty-store")))
    os.killpg(other.pid, signal.SIGSTOP)
    old_workers = workers(server)
    server.send_signal(signal.SIGHUP)
    wait_until(lambda: old_workers.isdisjoint(workers(server)))
    assert_limits("127.0.0.8")
    kill_group(server)
    boot(0)
    assert_limits("127.0.0.9")
