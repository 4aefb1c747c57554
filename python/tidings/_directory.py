"""The application's directory, through which the processes of one host find each other.

It has these files:

- `start.lock` is held while a process decides whom to join. It contains that process's reasons for waiting.
- `host` has the hostname, the prefix of the node names, and the network namespace that last used the directory.
- `key` is the generated encryption key.
- `installation` has the fingerprints of the encryption keys that any slot has been used with.
- `slot-N/` is the data directory of node N, and `slot-N.lock` is held while a process has that slot.
- `slot-N.address` has the node's last address, and is locked while newcomers may join that node.
"""

from __future__ import annotations

import fcntl
import itertools
import os
import re
import socket
import stat
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from . import _native
from ._native import Error

# The descriptors of this process's `FileLock`s.
_descriptors: set[int] = set()


def _close_inherited_locks() -> None:
    for descriptor in _descriptors:
        with suppress(OSError):
            os.close(descriptor)
    _descriptors.clear()


os.register_at_fork(after_in_child=_close_inherited_locks)


class FileLock:
    """An open file to lock, whose lock a forked child does not keep alive."""

    def __init__(self, path: Path) -> None:
        self._pid = os.getpid()
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        _descriptors.add(self._descriptor)

    def try_lock(self, mode: int = fcntl.LOCK_EX) -> bool:
        return _try_lock(self._descriptor, mode)

    def write(self, text: str) -> None:
        os.ftruncate(self._descriptor, 0)
        os.pwrite(self._descriptor, text.encode(), 0)

    def close(self) -> None:
        # Under gevent, the code that owns the lock also runs on in a forked child.
        if self._pid == os.getpid():
            fcntl.flock(self._descriptor, fcntl.LOCK_UN)
            _descriptors.discard(self._descriptor)
            os.close(self._descriptor)


class Directory:
    def __init__(self, path: Path) -> None:
        self.path = path
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        status = path.stat()
        if status.st_uid != os.geteuid():
            raise Error(
                f"{path} belongs to user {status.st_uid}, but this process runs as user {os.geteuid()}: run as its "
                "owner, change its owner, or pass another data_dir. A server's master process that runs as root must "
                "not use the node"
            )
        if stat.S_IMODE(status.st_mode) & 0o077:
            path.chmod(0o700)

    @contextmanager
    def start_lock(self, pause: Callable[[], None]) -> Iterator[FileLock]:
        with closing(FileLock(self.path / "start.lock")) as lock:
            while not lock.try_lock():
                pause()
            lock.write("")
            yield lock

    def reasons_of_starting_process(self) -> list[str]:
        return _read(self.path / "start.lock").splitlines()

    def slots(self) -> list[int]:
        matches = (re.fullmatch(r"slot-(\d+)(\.lock)?", name) for name in os.listdir(self.path))
        return sorted({int(match[1]) for match in matches if match})

    def data_dir(self, slot: int) -> Path:
        return self.path / f"slot-{slot}"

    def last_address(self, slot: int) -> str:
        return _read(self.path / f"slot-{slot}.address")

    def announced_addresses(self) -> dict[int, str]:
        """Returns the addresses of the nodes that newcomers may join, by slot."""
        return {slot: self.last_address(slot) for slot in self.slots() if self._is_locked(f"slot-{slot}.address")}

    def announce(self, slot: int, address: str, pause: Callable[[], None]) -> FileLock:
        lock = FileLock(self.path / f"slot-{slot}.address")
        try:
            lock.write(address)
            # Another process may be testing the lock just now.
            while not lock.try_lock():
                pause()
        except BaseException:
            lock.close()
            raise
        return lock

    def claim_slot(self) -> tuple[int, int]:
        """Returns the lowest free slot, and the descriptor that holds it. Needs the start lock.

        A forked child keeps this lock, because it also keeps the node's port and data directory open.
        """
        for slot in itertools.count():
            descriptor = os.open(self.path / f"slot-{slot}.lock", os.O_RDWR | os.O_CREAT, 0o600)
            if _try_lock(descriptor, fcntl.LOCK_EX):
                break
            os.close(descriptor)
        return slot, descriptor

    def claim_for_this_host(self) -> str:
        """Returns the prefix of this host's node names. Needs the start lock."""
        hostname = socket.gethostname()
        network = _network_identity(hostname)
        saved = _read(self.path / "host").splitlines()
        saved_hostname, prefix, saved_network = saved if len(saved) == 3 else (hostname, "", network)
        is_in_use = any(self._is_locked(f"slot-{slot}.lock") for slot in self.slots())
        if is_in_use and not _is_same_network(saved_network, network, saved_hostname == hostname):
            raise Error(
                f"{self.path} is in use by {saved_hostname}, on another host or in another container: give each its "
                "own data_dir, and connect them with listen, seeds and key"
            )
        if not prefix or (saved_hostname != hostname and not is_in_use):
            label = re.sub(r"[^A-Za-z0-9_-]", "", hostname.partition(".")[0])[:40] or "host"
            saved_hostname = hostname
            prefix = f"{label}-{os.urandom(3).hex()}"
        if is_in_use:
            # This process may be able to read less about the network than an earlier one.
            network = max(saved_network, network, key=lambda identity: (" " in identity, len(identity)))
        if saved != [saved_hostname, prefix, network]:
            _replace(self.path / "host", f"{saved_hostname}\n{prefix}\n{network}\n")
        return prefix

    def key(self) -> str:
        """Returns the host's own encryption key. Needs the start lock."""
        path = self.path / "key"
        # The directory would take this key for its installation's, and then refuse the application's own.
        if self._had_explicit_key_in_earlier_release():
            raise Error(f"{self.path} was last used with `key`: pass that key, or another data_dir")
        if not _read(path):
            _replace(path, _native.random_key() + "\n")
        key = _read(path)
        try:
            _native.fingerprints(key)
        except ValueError as error:
            raise Error(f"{path} is damaged ({error}): stop the program, and delete that file") from None
        return key

    def is_generated_key(self, key: str) -> bool:
        return key.strip() == _read(self.path / "key").strip()

    def _had_explicit_key_in_earlier_release(self) -> bool:
        """Releases before 0.2.0 recorded no keys, but needed one for `listen`, and otherwise generated the file."""
        addresses = list(filter(None, map(self.last_address, self.slots())))
        if not addresses or (self.path / "installation").exists():
            return False
        return not (self.path / "key").exists() or not all(text.startswith("127.0.0.1:") for text in addresses)

    def _is_locked(self, name: str) -> bool:
        with closing(FileLock(self.path / name)) as lock:
            return not lock.try_lock(fcntl.LOCK_SH)


def _try_lock(descriptor: int, mode: int) -> bool:
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _network_identity(hostname: str) -> str:
    """Identifies this process's loopback interface by the boot ID and the namespace, as far as `/proc` shows them."""
    boot_id = namespace = ""
    with suppress(OSError):
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    with suppress(OSError):
        namespace = os.readlink("/proc/self/ns/net")
    return f"{boot_id} {namespace}" if boot_id or namespace else hostname


def _is_same_network(first: str, second: str, is_same_hostname: bool) -> bool:
    """Compares what two results of `_network_identity` both have. The hostnames stand in for missing boot IDs."""
    (boot_id, namespace), (other_boot_id, other_namespace) = (
        text.split(" ", 1) if " " in text else ("", "") for text in (first, second)
    )
    is_same_host = boot_id == other_boot_id if boot_id and other_boot_id else is_same_hostname
    return is_same_host and (namespace == other_namespace or not (namespace and other_namespace))


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError:
        return ""


def _replace(path: Path, text: str) -> None:
    temporary = path.with_suffix(".new")
    with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
