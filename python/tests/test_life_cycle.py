"""Two hosts, of which one is switched off (docs/readiness.md)."""

import signal

import pytest
from harness import KEY, free_port, wait_until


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
    worker = start_worker(1)
    worker.receive()
    assert worker.run("node.counters.increment('logins', ttl=60).value") == 1
