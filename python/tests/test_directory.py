"""Slots, saved keys, and the guards against an empty store and a shared directory."""

import os
import shutil
import signal
import socket
import stat
import sys
import threading
import types
from pathlib import Path

import pytest
from harness import KEY, OTHER_KEY, PATIENCE, free_port, run_script, wait_until

import tidings


@pytest.fixture
def no_search(monkeypatch):
    monkeypatch.setattr("tidings._member.SEARCH_SECONDS", 0)


def test_default_is_private_and_on_loopback(node, directory):
    node.start()
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    assert stat.S_IMODE((directory / "key").stat().st_mode) == 0o600
    assert (directory / "slot-0.address").read_text().startswith("127.0.0.1:")


def test_only_an_empty_store_causes_a_warning(new_node, directory, caplog):
    with new_node() as node:
        node.set("a", "1")
    new_node().start()
    assert caplog.messages == [f"starting with an empty store, because no keys are saved in {directory}"]


def test_first_process_loads_the_keys_of_every_slot(new_node):
    first, second = new_node().start(), new_node().start()
    first.set("color", "red")
    name = first.name
    first.close()
    second.set("color", "blue")
    second.close()
    with new_node() as node:
        assert (node.name, node.get("color"), node.warnings()) == (name, b"blue", [])


def test_simultaneous_starts_form_one_cluster(new_worker):
    workers = [new_worker() for _ in range(6)]
    for worker in workers:
        worker.send("node.name")
    names = sorted(worker.receive() for worker in workers)
    wait_until(lambda: all(worker.run("node.members()") == names for worker in workers))


def test_newcomer_goes_on_alone_if_its_seed_dies(new_worker, node):
    seed = new_worker()
    seed.run("node.set('color', 'red')")
    seed.process.send_signal(signal.SIGSTOP)
    os.waitpid(seed.process.pid, os.WUNTRACED)
    wait_until(lambda: "not suspended" in start_error(node))
    seed.kill()
    assert node.get("color") == b"red"


def test_renamed_host_gets_new_names_and_keeps_the_keys(new_node, monkeypatch):
    with new_node() as node:
        node.set("color", "red")
    monkeypatch.setattr(socket, "gethostname", lambda: "copy é.example.org")
    with new_node() as node:
        assert node.name.startswith("copy-")
        assert node.get("color") == b"red"


@pytest.mark.parametrize("files", ["state-*", "journal"])
def test_damaged_keys_are_not_taken_for_the_whole_store(new_node, directory, files):
    with new_node() as node:
        node.set("size", "9")
        node.set("color", "red")
    [saved_keys] = directory.glob("slot-0/shared-*")
    for file in (saved_keys / "store").glob(files):
        file.write_text("garbage")
    node = new_node()
    for _ in range(2):
        with pytest.raises(tidings.NotReady, match=f"{saved_keys}.*backup"):
            node.get("color")
    (saved_keys / "damaged").unlink()
    assert node.get_prefix() == ({"size": b"9"} if files == "journal" else {})


def test_intact_slot_repairs_a_slot_that_is_marked_as_damaged(new_node, directory):
    with new_node() as first, new_node():
        first.set("color", "red")
    [saved_keys] = directory.glob("slot-0/shared-*")
    (saved_keys / "damaged").touch()
    with new_node() as node:
        assert node.get("color") == b"red"
        node.set("size", "9")
    shutil.rmtree(directory / "slot-1")
    assert new_node().get_prefix() == {"color": b"red", "size": b"9"}


def test_directory_of_another_user_is_refused(node, directory, monkeypatch):
    directory.mkdir(parents=True)
    monkeypatch.setattr(os, "geteuid", lambda: directory.stat().st_uid + 1)
    with pytest.raises(tidings.Error, match="belongs to user"):
        node.start()


def test_directory_in_use_elsewhere_is_refused(new_node, monkeypatch):
    first = new_node().start()
    monkeypatch.setattr("tidings._directory._network_identity", lambda hostname: "another-boot net:[1]")
    with pytest.raises(tidings.Error, match="its own data_dir"):
        new_node().start()
    first.close()
    new_node().start()


@pytest.mark.parametrize("hardened_first", [False, True])
def test_process_that_cannot_read_the_boot_id_is_on_the_same_host(new_node, monkeypatch, hardened_first):
    def start(is_hardened):
        def read_text(path, read=Path.read_text, **arguments):
            if is_hardened and path.name == "boot_id":
                raise FileNotFoundError(path)
            return read(path, **arguments)

        with monkeypatch.context() as patch:
            patch.setattr(Path, "read_text", read_text)
            return new_node().start()

    start(hardened_first).set("color", "red")
    assert start(not hardened_first).get("color") == b"red"
    monkeypatch.setattr("socket.gethostname", lambda: "another-host")
    with pytest.raises(tidings.Error, match="its own data_dir"):
        start(is_hardened=True)


def test_reading_a_store_that_was_never_written_warns(new_node):
    reader, writer = new_node().start(), new_node().start()
    assert reader.warnings() == []
    assert reader.get("color") is None
    [warning] = reader.warnings()
    assert "no key has ever been written" in warning
    writer.set("size", "9")
    wait_until(lambda: reader.warnings() == [])


def test_unusable_directory(new_node, tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(tidings.Error, match="cannot use .*file/shop.*pass a data_dir"):
        new_node(data_dir="file").start()


def test_port_in_use(new_node, cleanup):
    listener = cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
    with pytest.raises(tidings.Error, match="another port in `listen`"):
        new_node(listen=f"127.0.0.1:{listener.getsockname()[1]}", key=KEY).start()


def test_host_without_keys_waits_for_a_seed(new_node, no_search):
    port = free_port()
    seed_address = f"127.0.0.1:{port}"
    newcomers = [new_node(data_dir="new", listen=f"127.0.0.2:{port}", seeds=[seed_address], key=KEY) for _ in range(2)]
    for node in newcomers:
        wait_until(lambda node=node: "no other host answers at the seeds" in start_error(node))
    new_node(data_dir="old", listen=seed_address, seeds=[seed_address], key=KEY).set("color", "red")
    wait_until(lambda: [node.start().get("color") for node in newcomers] == [b"red", b"red"])


def test_only_seed_is_found_after_losing_its_disk(new_node):
    port = free_port()
    settings = {"seeds": [f"127.0.0.1:{port}"], "key": KEY}
    seed = new_node(data_dir="seed", listen=f"127.0.0.1:{port}", **settings).start()
    other = new_node(data_dir="other", listen=f"127.0.0.2:{port}", **settings)
    other.set("color", "red")
    for attempt in range(3):
        seed.close()
        seed = new_node(data_dir=f"new-disk-{attempt}", listen=f"127.0.0.1:{port}", **settings)
        assert seed.get("color") == b"red"


def test_wrong_key_keeps_a_host_with_keys_from_founding(new_node, no_search, caplog):
    port = free_port()
    new_node(data_dir="seed", listen=f"127.0.0.1:{port}", key=KEY).start()
    with new_node(key=OTHER_KEY) as node:
        node.set("color", "red")
    node = new_node(listen=f"127.0.0.2:{port}", seeds=[f"127.0.0.1:{port}"], key=OTHER_KEY)
    wait_until(lambda: "pass the same `key` on every host" in start_error(node))
    wait_until(lambda: "pass the same `key` on every host" in caplog.text)
    start_error(node)


def start_error(node):
    with pytest.raises(tidings.NotReady) as error:
        node.start(0.1)
    return str(error.value)


@pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")
def test_new_hosts_wait_for_a_silent_host_but_not_for_its_other_ports(new_node):
    port = free_port()
    seeds = [f"127.0.0.{host}:{port}" for host in (1, 2, 3)]
    with new_node(data_dir="old", listen=seeds[2], key=KEY) as old:
        old.set("db/url", "real")
    first, second, old = (
        new_node(data_dir=name, listen=listen, seeds=seeds, key=KEY)
        for name, listen in zip(["first", "second", "old"], seeds, strict=True)
    )
    start_error(second)
    wait_until(lambda: f"has not answered ({seeds[2]}): start a node there" in start_error(first))
    old.start()
    assert first.start(PATIENCE).get("db/url") == b"real"

    seeds = [f"127.0.0.{host}:{port}" for host in (4, 5)]
    new_hosts = [new_node(data_dir=seed, listen=seed, seeds=seeds, key=KEY) for seed in seeds]
    start_error(new_hosts[0])
    assert new_hosts[1].start(PATIENCE).get("db/url") is None


@pytest.mark.parametrize("ending", ["pass", "os._exit(0)"])
def test_each_run_of_a_lone_script_does_not_get_a_new_burst(ending):
    script = f"""
        limit = tidings.Node("shop").rate_limit("api", 5 / 3600, burst=3600)
        print(sum(limit.acquire() for _ in range(9)), flush=True)
        {ending}
    """
    assert [int(run_script(script)[0]) for _ in range(3)] == [5, 0, 0]


def test_closing_process_still_answers_one_that_has_chosen_it_as_a_seed(new_node, directory, monkeypatch):
    def start_while_seed_closes(*arguments, start=tidings._native.start):
        closing.start()
        wait_until(lambda: not tidings._directory.Directory(directory).announced_addresses())
        node = tidings._waiting.wait(start(*arguments))
        tidings._waiting.wait(node.ready(), 10)
        monkeypatch.setattr(tidings._native, "start", start)
        return types.SimpleNamespace(poll=lambda: (node,), cancel=lambda: None)

    seed = new_node()
    seed.set("color", "red")
    closing = threading.Thread(target=seed.close)
    monkeypatch.setattr("tidings._member._SEED_TIMEOUT_SECONDS", PATIENCE, raising=False)
    monkeypatch.setattr(tidings._native, "start", start_while_seed_closes)
    assert new_node().get("color") == b"red"
    closing.join()


def test_first_process_gets_the_last_counts_of_one_that_is_closing(new_worker, node):
    closing = new_worker()
    closing.run("import signal; leave = tidings._native.Node.leave")
    closing.run("tidings._native.Node.leave = lambda node: signal.raise_signal(signal.SIGSTOP) or leave(node)")
    closing.send("(node.counters.increment('hits', 3600).value, node.close())")
    os.waitpid(closing.process.pid, os.WUNTRACED)
    wait_until(lambda: "is still closing" in start_error(node))
    closing.process.send_signal(signal.SIGCONT)
    assert node.counters.get("hits").value == 1
