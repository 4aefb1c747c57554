"""The application's directory, through which the processes of one host find each other.

It has these files:

- `start.lock` is held while a process decides whom to join, or retires a slot. It has the reasons for a wait.
- `host` has the hostname, the prefix of the node names, and the network namespace that last used the directory.
- `other-hosts` has the IP addresses of the hosts that a process last knew, and that had not left.
- `key` is the generated encryption key. The empty file `key.generated` shows that no other key has replaced it.
  A new key stays in `key.pending` until the directory has accepted it, so that a refusal can name its fingerprint.
- `keyring-FINGERPRINT` has the encryption keys to which the cluster has rotated from the key with that fingerprint.
- `installation` has the fingerprints of the encryption keys that any slot has been used with.
- `slot-N/` is the data directory of node N, and `slot-N.lock` is held while a process has that slot.
- `slot-N.address` has the node's last address, and is locked while newcomers may join that node. The lock is a shared
  one while the node leaves. If the disk has no room for the address, the empty file `slot-N@ADDRESS` is locked instead.

Each process with a slot also has a shared lock on the directory itself, which outlasts a deletion of the files. On
Linux, it also locks one byte of the parent directory, which shows its slot and outlasts a removal of the directory.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import socket
import stat
import struct
import sys
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from . import _native
from ._native import Error

# The number of bytes of a parent directory that stand for the slots of one application.
_MAX_SLOTS = 2**16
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

    def __init__(self, path: Path, flags: int = os.O_RDWR | os.O_CREAT) -> None:
        self.path = path
        self._pid = os.getpid()
        self._descriptor = os.open(path, flags, 0o600)
        _descriptors.add(self._descriptor)

    def try_lock(self, mode: int = fcntl.LOCK_EX) -> bool:
        return _try_lock(self._descriptor, mode)

    def share_byte(self, offset: int) -> None:
        """Takes a shared lock on one byte, until the file is closed."""
        if sys.platform == "linux":
            fcntl.fcntl(self._descriptor, fcntl.F_OFD_SETLK, _flock_struct(fcntl.F_RDLCK, offset, 1))

    def has_shared_byte(self, offset: int, length: int) -> bool:
        """Returns whether another open file has locked a byte in this range."""
        kind = fcntl.F_UNLCK
        if sys.platform == "linux":
            reply = fcntl.fcntl(self._descriptor, fcntl.F_OFD_GETLK, _flock_struct(fcntl.F_WRLCK, offset, length))
            [kind] = struct.unpack_from("h", reply)
        return int(kind) != fcntl.F_UNLCK

    def is_current(self) -> bool:
        return _is_current(self._descriptor, self.path)

    def read(self) -> str:
        return os.pread(self._descriptor, 4096, 0).decode(errors="replace")

    def write(self, text: str) -> None:
        # Truncating first would give up space that a full disk does not grant again.
        os.ftruncate(self._descriptor, os.pwrite(self._descriptor, text.encode(), 0))

    def close(self) -> None:
        # Under gevent, the code that owns the lock also runs on in a forked child.
        if self._pid == os.getpid():
            fcntl.flock(self._descriptor, fcntl.LOCK_UN)
            _descriptors.discard(self._descriptor)
            os.close(self._descriptor)


class Directory:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.create()
        status = path.stat()
        if status.st_uid != os.geteuid():
            raise Error(
                f"{path} belongs to user {status.st_uid}, but this process runs as user {os.geteuid()}: run as its "
                "owner, change its owner, or pass another data_dir. A server's master process that runs as root must "
                "not use the node"
            )
        if stat.S_IMODE(status.st_mode) & 0o077:
            path.chmod(0o700)

    def create(self, parents: bool = True) -> None:
        self.path.mkdir(mode=0o700, parents=parents, exist_ok=True)

    @contextmanager
    def start_lock(self, pause: Callable[[], None]) -> Iterator[FileLock]:
        with closing(FileLock(self.path / "start.lock")) as lock:
            while not lock.try_lock():
                pause()
            lock.write("")
            yield lock

    @contextmanager
    def start_lock_if_free(self) -> Iterator[bool]:
        with closing(FileLock(self.path / "start.lock")) as lock:
            if is_held := lock.try_lock():
                # A full disk must not prevent what frees its space.
                with suppress(OSError):
                    lock.write(f"another process is taking over the keys of stopped ones in {self.path}")
            yield is_held

    def reasons_of_starting_process(self) -> list[str]:
        return _read(self.path / "start.lock").splitlines()

    def has_busy_starting_process(self) -> bool:
        """Returns whether a process has the start lock, and is not waiting for a reason that it has given."""
        return self._is_locked("start.lock") and not self.reasons_of_starting_process()

    def slots(self) -> list[int]:
        matches = (re.fullmatch(r"slot-(\d+)(\.lock)?", name) for name in os.listdir(self.path))
        return sorted({int(match[1]) for match in matches if match})

    def data_dir(self, slot: int) -> Path:
        return self.path / f"slot-{slot}"

    def has_store(self, slot: int) -> bool:
        """Also counts a store whose deletion was interrupted."""
        with suppress(OSError):
            return any(name.startswith(("shared-", "retired")) for name in os.listdir(self.data_dir(slot)))
        return False

    def is_vacant(self, slot: int) -> bool:
        return not self.is_slot_taken(slot) and not self.has_running_process(slot)

    def has_empty_store(self, slot: int) -> bool:
        return (self.data_dir(slot) / "empty-store").exists()

    def last_address(self, slot: int) -> str:
        return _read(self.path / f"slot-{slot}.address")

    def announced_addresses(self) -> dict[int, str]:
        """Returns the addresses of the nodes that newcomers may join, by slot."""
        addresses = {}
        for file in self._address_files():
            # A file may be deleted at any moment.
            with suppress(FileNotFoundError), closing(FileLock(self.path / file[0], os.O_RDWR)) as lock:
                if not lock.try_lock(fcntl.LOCK_SH) and (address := file[2] or lock.read()):
                    addresses[int(file[1])] = address
        return dict(sorted(addresses.items()))

    def has_leaving_node(self) -> bool:
        """Needs the start lock, and no announced node."""
        return any(self._is_locked(file[0], fcntl.LOCK_EX) for file in self._address_files())

    def is_slot_taken(self, slot: int) -> bool:
        return self._is_locked(f"slot-{slot}.lock")

    def first_byte_in_parent(self) -> int:
        return zlib.crc32(os.fsencode(self.path.name)) * _MAX_SLOTS

    def has_running_process(self, slot: int | None = None) -> bool:
        """Returns whether the parent directory shows a process in `slot`, or in any slot."""
        offset, length = (0, _MAX_SLOTS) if slot is None else (slot, 1)
        # The parent may be unreadable, or its file system may lack these locks.
        with suppress(OSError), closing(FileLock(self.path.parent, os.O_RDONLY)) as parent:
            return parent.has_shared_byte(self.first_byte_in_parent() + offset, length)
        return False

    def lacks_files_of_running_processes(self, needs_key: bool) -> bool:
        """Returns whether processes run here that have yet to write their deleted files again. Needs the start lock."""
        with closing(FileLock(self.path, os.O_RDONLY)) as lock:
            # An exclusive lock is another program's.
            is_shared = not lock.try_lock() and lock.try_lock(fcntl.LOCK_SH)
        if not is_shared and not self.has_running_process():
            return False
        names = ["host", "key"] if needs_key else ["host"]
        return not all((self.path / name).exists() for name in names) or not any(map(self.is_slot_taken, self.slots()))

    def claim_for_this_host(self) -> str:
        """Returns the prefix of this host's node names. Needs the start lock."""
        hostname = socket.gethostname()
        network = _network_identity(hostname)
        saved = _read(self.path / "host").splitlines()
        saved_hostname, prefix, saved_network = saved if len(saved) == 3 else (hostname, "", network)
        is_in_use = any(map(self.is_slot_taken, self.slots()))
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
            with unless_disk_is_full():
                self._save_host(saved_hostname, prefix, network)
        return prefix

    def host_prefix(self) -> str:
        return "".join(_read(self.path / "host").splitlines()[1:2])

    def restore_host(self, prefix: str) -> None:
        hostname = socket.gethostname()
        self._save_host(hostname, prefix, _network_identity(hostname))

    def other_hosts(self) -> set[str]:
        return set(_read(self.path / "other-hosts").split())

    def save_other_hosts(self, hosts: set[str]) -> None:
        if hosts != self.other_hosts():
            _replace(self.path / "other-hosts", "".join(f"{host}\n" for host in sorted(hosts)))

    def has_key(self) -> bool:
        return (self.path / "key").exists()

    def save_key(self, key: str) -> None:
        if not self.is_generated_key(key):
            _replace(self.path / "key", key.strip() + "\n")
            (self.path / "key.pending").unlink(missing_ok=True)
        if not (self.path / "key.generated").exists():
            with unless_disk_is_full():
                (self.path / "key.generated").touch(0o600)

    def record_explicit_key(self) -> None:
        (self.path / "key.generated").unlink(missing_ok=True)

    def has_lost_private_key(self) -> bool:
        """Returns whether the generated key is gone, and no other host can have been using it."""
        is_lone_host = "loopback" in _read(self.path / "installation").splitlines()
        return is_lone_host and (self.path / "key.generated").exists() and not _read(self.path / "key")

    def key(self) -> str:
        """Returns the host's own encryption key, which may still be pending. Needs the start lock."""
        path = self.path / "key"
        # The directory would take this key for its installation's, and then refuse the application's own.
        if self._had_explicit_key_in_earlier_release():
            raise Error(f"{self.path} was last used with `key`: pass that key, or another data_dir")
        if not _read(path):
            path = self.path / "key.pending"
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
        return not self.has_key() or not all(text.startswith("127.0.0.1:") for text in addresses)

    def _save_host(self, hostname: str, prefix: str, network: str) -> None:
        text = f"{hostname}\n{prefix}\n{network}\n"
        with unless_disk_is_full():
            return _replace(self.path / "host", text)
        with closing(FileLock(self.path / "host")) as file:
            file.write(text)

    def _address_files(self) -> Iterator[re.Match[str]]:
        return filter(None, (re.fullmatch(r"slot-(\d+)(?:\.address|@(.+))", name) for name in os.listdir(self.path)))

    def _is_locked(self, name: str, against: int = fcntl.LOCK_SH) -> bool:
        with suppress(FileNotFoundError), closing(FileLock(self.path / name, os.O_RDWR)) as lock:
            return not lock.try_lock(against)
        return False


class Slot:
    """One process's place in the directory, with the locks that show it to the others."""

    def __init__(self, directory: Directory) -> None:
        """Claims the lowest free slot, or the first whose lock file has no room on the disk. Needs the start lock."""
        self._directory = directory
        # A forked child keeps this lock, because it also keeps the node's port and data directory open.
        self._descriptor: int | None = None
        self._directory_lock: FileLock | None = None
        self._parent_lock: FileLock | None = None
        self._announcement: FileLock | None = None
        self.number = 0
        with unless_disk_is_full():
            while directory.has_running_process(self.number) or not self.hold():
                self.number += 1

    @property
    def is_held(self) -> bool:
        return self._descriptor is not None

    def hold(self) -> bool:
        """Takes the slot's locks, or takes them again after a deletion. Returns false if another process has it."""
        path = self._directory.path / f"slot-{self.number}.lock"
        if self._descriptor is None or not _is_current(self._descriptor, path):
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
            if not _try_lock(descriptor, fcntl.LOCK_EX):
                os.close(descriptor)
                return False
            if self._descriptor is not None:
                os.close(self._descriptor)
            self._descriptor = descriptor
        self._directory_lock = _open_directory(self._directory.path, self._directory_lock)
        self._directory_lock.try_lock(fcntl.LOCK_SH)
        with suppress(OSError):
            self._parent_lock = _open_directory(self._directory.path.parent, self._parent_lock)
            self._parent_lock.share_byte(self._directory.first_byte_in_parent() + self.number)
        return True

    def announce(self, address: str) -> bool:
        """Lets newcomers join `address`. Returns false if another process is testing the lock just now."""
        if self._announcement and not self._announcement.is_current():
            self._announcement.close()
            self._announcement = None
        self._announcement = self._announcement or self._write_address(address)
        return self._announcement.try_lock()

    def mark_as_leaving(self) -> None:
        if self._announcement:
            self._announcement.try_lock(fcntl.LOCK_SH)

    def close(self) -> None:
        if self._announcement:
            self._announcement.close()
            if "@" in self._announcement.path.name:
                with suppress(OSError):
                    self._announcement.path.unlink()
        for lock in filter(None, (self._parent_lock, self._directory_lock)):
            lock.close()
        if self._descriptor is not None:
            os.close(self._descriptor)

    def _write_address(self, address: str) -> FileLock:
        for left_by_crash in self._directory.path.glob(f"slot-{self.number}@*"):
            left_by_crash.unlink(missing_ok=True)
        with unless_disk_is_full(), ExitStack() as on_failure:
            file = on_failure.enter_context(closing(FileLock(self._directory.path / f"slot-{self.number}.address")))
            file.write(address)
            on_failure.pop_all()
            return file
        return FileLock(self._directory.path / f"slot-{self.number}@{address}")


class unless_disk_is_full:
    """Skips the rest of a block once the disk has no room for a write."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)


def give_directory(path: Path, user: int, group: int) -> None:
    """Changes the owner of `path` and of all its files, without following links."""
    with suppress(FileNotFoundError):
        for _, _, names, descriptor in os.fwalk(path, topdown=False):
            for name in [*names, "."]:
                os.chown(name, user, group, dir_fd=descriptor, follow_symlinks=False)


def _open_directory(path: Path, previous: FileLock | None) -> FileLock:
    """Returns `previous`, unless the directory has been replaced since that was opened."""
    if previous and previous.is_current():
        return previous
    current = FileLock(path, os.O_RDONLY)
    if previous:
        previous.close()
    return current


def _flock_struct(kind: int, offset: int, length: int) -> bytes:
    """Packs Linux's `struct flock`."""
    return struct.pack("hhqqi4x", kind, os.SEEK_SET, offset, length, 0)


def _is_current(descriptor: int, path: Path) -> bool:
    """Returns whether `path` still names the open file."""
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except FileNotFoundError:
        return False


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
    # Several processes may restore a file at once.
    temporary = path.with_suffix(f".{os.urandom(4).hex()}.new")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        with open(descriptor, "w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fsync(descriptor)
        os.replace(temporary, path)
    except BaseException:
        with suppress(OSError):
            os.unlink(temporary)
        raise
