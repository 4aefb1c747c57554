"""Workers keep serving after their directory was emptied, on a full disk, and after a start with a wrong clock."""

import ast
import contextlib
import errno
import itertools
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from harness import KEY, OTHER_KEY, PATIENCE, free_port, kill_group, start_group, wait_until

import tidings
from tidings._directory import Directory

APPLICATION = """
import os, pathlib, tidings

node = tidings.Node("shop")

def app(environ, start_response):
    node.counters.increment("hits", 3600, int(environ["QUERY_STRING"]))
    start_response("200 OK", [])
    return [repr((node.get("flag"), node.counters.get("hits").value, len(node.members()))).encode()]

def boot():
    try:
        node.start()
    finally:
        pathlib.Path(f"booted/{os.getpid()}").touch()
"""


class Gunicorn:
    def __init__(self, cleanup, worker_count):
        Path("app.py").write_text(APPLICATION)
        Path("gunicorn.conf.py").write_text("def post_worker_init(worker): __import__('app').boot()")
        Path("booted").mkdir(exist_ok=True)
        self.port = free_port()
        self.configured_count = worker_count
        self.process = start_group(["gunicorn", f"-w{worker_count}", f"-b127.0.0.1:{self.port}", "app:app"])
        cleanup.callback(kill_group, self.process)
        self.wait_for_workers(worker_count)

    def wait_for_workers(self, count, without=frozenset()):
        def are_booted():
            assert self.process.poll() is None, "a worker has failed to boot"
            self.workers = {pid for pid in map(int, os.listdir("booted")) if exists(pid)}
            return len(self.workers) == count and not self.workers & without

        wait_until(are_booted)

    def add_worker(self):
        self.process.send_signal(signal.SIGTTIN)
        self.wait_for_workers(len(self.workers) + 1)

    def replace_worker(self):
        os.kill(pid := min(self.workers), signal.SIGTERM)
        self.wait_for_workers(len(self.workers), {pid})

    def reload(self):
        self.process.send_signal(signal.SIGHUP)
        self.wait_for_workers(self.configured_count, self.workers)

    def ask_each_worker(self, amount=0):
        """Returns each worker's flag, count and number of members."""
        with contextlib.ExitStack() as stack:
            # A worker serves one connection at a time, so each gets one of these.
            address = ("127.0.0.1", self.port)
            clients = [stack.enter_context(socket.create_connection(address, PATIENCE)) for _ in self.workers]
            responses = []
            for client in reversed(clients):
                client.sendall(f"GET /?{amount} HTTP/1.0\r\n\r\n".encode())
                responses.append(stack.enter_context(client.makefile("rb")).read())
                client.shutdown(socket.SHUT_WR)
        assert all(b" 200 OK" in response for response in responses), responses
        return [ast.literal_eval(response.partition(b"\r\n\r\n")[2].decode()) for response in responses]

    def check_service(self, earlier_hits=0):
        """Checks that all workers have the flag and share a counter. Returns the new count."""
        size = len(self.workers)
        assert [flag for flag, _, _ in self.ask_each_worker(amount=1)] == [b"on"] * size
        wait_until(lambda: self.ask_each_worker() == [(b"on", earlier_hits + size, size)] * size)
        return earlier_hits + size


def exists(pid):
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, 0)
        return True
    return False


def set_flag():
    with tidings.Node("shop") as node:
        node.set("flag", "on")


def delete(directory, pattern):
    subprocess.run(["rm", "-rf", *directory.glob(pattern)], check=True)


@pytest.mark.parametrize(
    ("pattern", "disrupt"),
    [("*", Gunicorn.replace_worker), ("*", Gunicorn.reload), ("[kh]*", Gunicorn.replace_worker)],
    ids=["replacement", "reload", "key and host"],
)
def test_new_workers_have_the_keys_right_after_a_deletion(cleanup, directory, pattern, disrupt):
    set_flag()
    server = Gunicorn(cleanup, 3)
    hits = server.check_service()
    delete(directory, pattern)
    disrupt(server)
    server.check_service(hits)


def test_removed_directory_comes_back(new_node, directory):
    with new_node() as first:
        first.set("flag", "on")
        shutil.rmtree(directory)
        wait_until((directory / "host").exists)
        with new_node() as second:
            assert (second.get("flag"), second.members()) == (b"on", [first.name, second.name])
    assert new_node().get("flag") == b"on"


def test_closing_process_restores_a_removed_directory(new_node, directory):
    with new_node() as node:
        node.set("flag", "on")
        node.counters.increment("hits", 3600)
        name = node.name
        delete(directory.parent, "*")
    node = new_node()
    assert (node.name, node.get("flag"), node.counters.get("hits").value) == (name, b"on", 1)


def test_key_that_is_deleted_as_the_node_stops_comes_back(new_node, directory, monkeypatch):
    wait_until_stopped = tidings._member.wait_and_repeat

    def stop_and_delete(*arguments):
        wait_until_stopped(*arguments)
        (directory / "key").unlink()

    with new_node() as node:
        node.set("flag", "on")
        monkeypatch.setattr(tidings._member, "wait_and_repeat", stop_and_delete)
    assert new_node().get("flag") == b"on"


def suspend(worker):
    worker.process.send_signal(signal.SIGSTOP)
    os.waitpid(worker.process.pid, os.WUNTRACED)


def test_directory_that_is_removed_during_a_close_comes_back(new_worker, new_node, directory):
    worker = new_worker()
    worker.run("node.members()")
    node = new_node()
    node.set("flag", "on")
    # The close waits for this peer to confirm the departure.
    suspend(worker)
    closer = threading.Thread(target=node.close)
    closer.start()
    files = Directory(directory)
    wait_until(lambda: len(files.announced_addresses()) == 1)
    directory.rename(directory.with_name("removed"))
    closer.join()
    worker.process.kill()
    worker.process.wait()
    assert new_node().get("flag") == b"on"


@pytest.mark.skipif(sys.platform != "linux", reason="needs locks on bytes of a directory")
def test_newcomer_waits_for_the_processes_of_a_removed_directory(new_worker, new_node, directory):
    worker = new_worker()
    worker.run("node.set('flag', 'on')")
    suspend(worker)
    delete(directory.parent, "*")
    node = new_node()
    with pytest.raises(tidings.NotReady):
        node.start(1)
    new_node("another-application").start()
    worker.process.send_signal(signal.SIGCONT)
    assert node.get("flag") == b"on"


@pytest.mark.skipif(sys.platform != "linux", reason="needs locks on bytes of a directory")
def test_newcomer_skips_a_slot_whose_files_are_not_back_yet(new_worker, new_node, directory):
    slow = new_worker()
    slow.run("node.set('flag', 'on')")
    new_node().start()
    suspend(slow)
    delete(directory, "slot-0*")
    node = new_node()
    assert (node.name[-2:], node.get("flag")) == ("-2", b"on")


def test_replaced_files_are_restored(new_node, directory):
    first = new_node()
    first.set("flag", "on")
    key = (directory / "key").read_text()
    for name, text in [("slot-0.lock", ""), ("slot-0.address", "127.0.0.1:9"), ("key", OTHER_KEY)]:
        Path("copy").write_text(text)
        Path("copy").replace(directory / name)
    wait_until(lambda: (directory / "key").read_text() == key)
    assert new_node().members()[0] == first.name


@pytest.fixture(params=["blocks", "inodes"])
def fill_disk(request, cleanup, tmp_path):
    """Puts the default directory on a small file system, and returns a function that uses up its blocks or inodes."""
    disk = tmp_path / "state"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m,nr_inodes=200", "tmpfs", disk], check=True)
    cleanup.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
    names = itertools.count()

    def fill():
        with pytest.raises(OSError) as error:
            while True:
                (disk / f"filler-{next(names)}").write_bytes(bytes(2**24 if request.param == "blocks" else 0))
        assert error.value.errno == errno.ENOSPC

    return fill


@pytest.mark.slow
def test_additional_workers_serve_on_a_full_disk(cleanup, fill_disk):
    set_flag()
    server = Gunicorn(cleanup, 2)
    hits = server.check_service()
    fill_disk()
    server.add_worker()
    server.add_worker()
    hits = server.check_service(hits)
    for _ in range(4):
        server.replace_worker()
    server.check_service(hits)
    # The counts that were only in memory are lost if all old workers stop before a new one has joined.
    server.reload()
    assert [flag for flag, _, _ in server.ask_each_worker()] == [b"on"] * 2


@pytest.mark.slow
def test_recreated_container_serves_on_a_full_disk(new_node, fill_disk, monkeypatch):
    with new_node() as node:
        node.set("flag", "on")
        node.counters.increment("hits", 3600)
    fill_disk()
    monkeypatch.setattr(socket, "gethostname", lambda: "new-container")
    monkeypatch.setattr("tidings._directory._network_identity", lambda hostname: "another-boot net:[1]")
    nodes = [new_node().start() for _ in range(3)]
    assert [(node.get("flag"), node.counters.get("hits").value) for node in nodes] == [(b"on", 1)] * 3
    assert len(nodes[2].members()) == 3
    assert any("the disk was full" in warning for warning in nodes[2].warnings())
    with pytest.raises(tidings.Error, match="free some space"):
        nodes[2].set("flag", "off")


@pytest.mark.slow
def test_full_disk_admits_further_ports_but_no_other_installation(new_node, fill_disk):
    settings = {"listen": f"127.0.0.1:{free_port()}", "key": KEY}
    new_node(**settings).set("flag", "on")
    fill_disk()
    assert [new_node(**settings).get("flag") for _ in range(2)] == [b"on"] * 2
    with pytest.raises(tidings.Error, match="another installation"):
        new_node(key=OTHER_KEY).start()


@pytest.mark.slow
def test_workers_serve_after_a_start_with_a_wrong_clock(cleanup, new_worker):
    workers = [new_worker(["faketime", "--exclude-monotonic", "-f", "+2d"]) for _ in range(2)]
    for worker in workers:
        worker.run("node.start().set('flag', 'on')")
    for worker in workers:
        worker.run("node.set('flag', 'on')")
    for worker in workers:
        worker.exit()
    Gunicorn(cleanup, 3).check_service()
