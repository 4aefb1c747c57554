"""Two hosts in network namespaces, with an agent and a DNS server. Needs root, iproute2, nftables and dnsmasq."""

import os
import subprocess
from pathlib import Path

import pytest
from harness import AGENT, KEY, OTHER_KEY, WorkerError, kill_group, start_group, wait_until

pytestmark = pytest.mark.slow

ADDRESSES = {"a": "10.77.0.1", "b": "10.77.0.2"}
SEEDS = ["a.shop.test:9400", "b.shop.test:9400"]


def namespace(host):
    return f"tidings-python-{os.getpid()}-{host}"


def on(host):
    """Returns the prefix of a command that runs on `host`, with that host's DNS server."""
    script = 'mount --bind resolv.conf /etc/resolv.conf && exec "$@"'
    return ["ip", "netns", "exec", namespace(host), "sh", "-c", script, "sh"]


def run(command, host=None):
    return subprocess.check_output([*(on(host) if host else []), *command.split()], text=True)


@pytest.fixture(autouse=True)
def network(cleanup):
    Path("resolv.conf").write_text("nameserver 127.0.0.1\n")
    for host in ADDRESSES:
        run(f"ip netns add {namespace(host)}")
        cleanup.callback(run, f"ip netns delete {namespace(host)}")
    run(f"ip link add eth0 netns {namespace('a')} type veth peer name eth0 netns {namespace('b')}")
    records = [f"--host-record={host}.shop.test,{address}" for host, address in ADDRESSES.items()]
    for host, address in ADDRESSES.items():
        for command in (f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up"):
            run(f"ip {command}", host)
        dnsmasq = ["dnsmasq", "--no-daemon", "--no-resolv", "--no-hosts", "--local=/test/", *records]
        cleanup.callback(kill_group, start_group([*on(host), *dnsmasq], stderr=subprocess.DEVNULL))
        wait_until(lambda host=host: ":53 " in run("ss -lun", host))


@pytest.fixture
def start_hosts(new_worker):
    def start():
        workers = [
            new_worker(on(host), data_dir=host, listen=f"{host}.shop.test:9400", seeds=SEEDS, key=KEY)
            for host in "aabb"
        ]
        for worker in workers:
            worker.send("node.name")
        names = sorted(worker.receive() for worker in workers)
        wait_until(lambda: all(set(worker.run("node.members()")) >= set(names) for worker in workers))
        return workers

    return start


def test_hosts_converge_after_a_partition_and_a_restart(start_hosts, cleanup):
    def start_agent():
        flags = f"--name agent --cluster shop --key-file key --listen {ADDRESSES['a']} --data-dir agent"
        agent = start_group([*on("a"), AGENT, "agent", *flags.split(), *(f"--seed={seed}" for seed in SEEDS)])
        cleanup.callback(kill_group, agent)
        run(f"{AGENT} wait --shared --timeout 60s", "a")
        return agent

    def wait_for_keys(keys):
        wait_until(lambda: all(worker.run("node.get_prefix()") == keys for worker in workers))
        for key, value in keys.items():
            wait_until(lambda key=key, value=value: run(f"{AGENT} shared get {key}", "a").strip() == value.decode())

    Path("key").write_text(KEY)
    workers = start_hosts()
    agent = start_agent()
    run(f"{AGENT} shared set color red", "a")
    wait_for_keys({"color": b"red"})
    assert [worker.run("node.warnings()") for worker in workers] == [[]] * 4
    for count, worker in enumerate(workers):
        wait_until(lambda count=count, worker=worker: worker.run("node.counters.get('logins').value") == count)
        worker.run("node.counters.increment('logins', 3600).value")
    workers[3].run("stream = node.subscribe('news')")

    run("nft add table inet cut", "b")
    for hook in ("input iifname", "output oifname"):
        name, match = hook.split()
        run(f"nft add chain inet cut {name} {{ type filter hook {name} priority 0 ; }}", "b")
        run(f"nft add rule inet cut {name} {match} eth0 drop", "b")
    wait_until(lambda: "cannot reach the host of" in str(workers[3].run("node.warnings()")))
    run(f"{AGENT} shared set color green", "a")
    workers[0].run("node.publish('news', 'during the partition')")
    workers[2].run("node.set('size', '9', timeout=60)")
    assert workers[2].run("node.get('color')") == b"red"
    run("nft delete table inet cut", "b")
    wait_for_keys({"color": b"green", "size": b"9"})
    assert workers[3].run("stream.get(60).value") == b"during the partition"

    # Host b misses a write, and then both hosts start at once.
    for worker in workers[2:]:
        worker.exit()
    workers[1].run("node.set('size', '10')")
    kill_group(agent)
    for worker in workers[:2]:
        worker.kill()
    workers = start_hosts()
    start_agent()
    wait_for_keys({"color": b"green", "size": b"10"})
    wait_until(lambda: [worker.run("node.counters.get('logins').value") for worker in workers] == [4] * 4)


def test_mistakes_get_clear_errors(new_worker):
    def start_error(host, setup="None", **changes):
        settings = {"data_dir": host, "listen": f"{ADDRESSES[host]}:9400", "seeds": SEEDS[:1], "key": KEY}
        worker = new_worker(on(host), **settings | changes)
        worker.run(setup)
        with pytest.raises(WorkerError) as error:
            worker.run("node.start(8)")
        worker.kill()
        return str(error.value)

    new_worker(on("a"), data_dir="a", listen=f"{ADDRESSES['a']}:9400", key=KEY).run("node.set('color', 'red')")
    assert "pass the same `key` on every host" in start_error("b", key=OTHER_KEY)
    assert "another port in `listen`" in start_error("a", data_dir="second")
    assert "Permission denied" in start_error("b", setup="os.setuid(65534)", data_dir="/")
    assert "its own data_dir" in start_error("b", data_dir="a")


def test_workers_of_a_new_host_do_not_found_an_empty_cluster(new_worker):
    workers = [new_worker(on("b"), data_dir="b", listen="b.shop.test:9400", seeds=SEEDS, key=KEY) for _ in range(3)]
    for worker in workers:
        worker.send("node.get('color')")
    for worker in workers:
        with pytest.raises(WorkerError, match="NotReady.*no other host answers"):
            worker.receive()


def test_store_from_loopback_reaches_a_second_host_only_with_its_own_key(new_worker, directory):
    trial = new_worker(on("a"))
    trial.run("node.set('color', 'red')")
    trial.run("node.close()")
    with pytest.raises(WorkerError, match="written on loopback"):
        new_worker(on("a"), listen=SEEDS[0], key=KEY).run("node.start()")
    key = (directory / "key").read_text()
    assert new_worker(on("a"), listen=SEEDS[0], key=key).run("node.get('color')") == b"red"
    second = new_worker(on("b"), data_dir="b", listen=SEEDS[1], seeds=SEEDS[:1], key=key)
    assert second.run("node.get('color')") == b"red"
