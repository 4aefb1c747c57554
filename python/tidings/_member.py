"""Brings one process's node into its cluster, and out again.

A process joins the nodes that are announced in the application's directory, and announces its own once it has the keys
and is in contact with one of them. If none is announced, it is the first on its host. Both decisions are made under
the start lock, so a host's processes never form two clusters. The first process waits for the nodes that are still
leaving, so that it finds all that they save.
"""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Callable
from contextlib import suppress

from . import _native
from ._directory import Directory, FileLock, Slot, unless_disk_is_full
from ._native import Closed, NotReady, PortInUse
from ._saved_keys import SavedKeys
from ._settings import PORTS_PER_SEED, Address, Settings, is_loopback, resolve_listen_host
from ._waiting import now, wait, wait_and_repeat

logger = logging.getLogger("tidings")

# How long the first process of a host looks for other hosts before it may found a cluster.
SEARCH_SECONDS = 5.0
POLL_SECONDS = 0.02
# How long a starting node waits for a silent seed, while its process holds the start lock.
_SEED_TIMEOUT_SECONDS = 1.0
# The library's warnings about these assume that every seed is a node, and that a silent peer means a broken network.
_REPLACED_WARNINGS = ("seed", "no other node is responding")


class Member:
    def __init__(self, settings: Settings, pause: Callable[[], None]) -> None:
        """`pause` sleeps briefly, and raises `Closed` if the program no longer wants the node."""
        self._settings = settings
        self._pause = pause
        self._directory = Directory(settings.directory())
        self._node: _native.Node | None = None
        self._host_prefix = ""
        self._slot: Slot | None = None
        self._generated_key: str | None = None
        self._has_joined = False
        self._has_met_other_host = False
        # The hosts from before this process's start, if it has met none.
        self._missing_hosts: set[str] = set()
        self._seeds: list[str] = []
        self._saved_keys = SavedKeys(self._directory)
        self._seed_call: _native.Future[object] | None = None

    def join(self) -> _native.Node:
        first_seeds: set[str] = set()
        while True:
            with self._directory.start_lock(self._pause) as lock:
                if self._slot is None:
                    self._claim_slot(lock)
                while not (peers := self._directory.announced_addresses()) and self._directory.has_leaving_node():
                    self._pause_because(lock, f"another process in {self._directory.path} is still closing")
                node = self._node
                if node and _can_be_announced(node, peers):
                    return self._announce(node)
                # A node whose seeds have all gone starts over, instead of waiting until it notices that itself.
                if node is None or first_seeds.isdisjoint(peers.values()):
                    first_seeds = set(peers.values())
                    node = self._node = self._start_node(peers)
                    self._remember_other_hosts(node)
                    assert self._slot
                    self._saved_keys.merge_at_start(node, self._slot.number, is_first=not peers)
                if not peers:
                    self._found_or_join_other_hosts(node, lock)
                    return self._announce(node)
                self._set_seeds(node, peers)
                # A join usually takes a moment, whereas the peers may have gone by the next turn with the lock.
                with suppress(TimeoutError):
                    wait(node.ready(), POLL_SECONDS)
                # No other process can found a cluster meanwhile, so a peer that has begun to leave still counts.
                if _can_be_announced(node, peers):
                    return self._announce(node)
            self._pause()

    def stay_connected(self) -> None:
        """Mends and prevents splits. Call it every few seconds."""
        if not (node := self._node):
            return
        with suppress(OSError):
            self._directory.create()
            if self._restore_own_files(node):
                self._restore_host_file(node)
        if not self._has_joined:
            return
        self._remember_other_hosts(node)
        # The only node that linked this one to the host's others may have crashed.
        peers = self._directory.announced_addresses()
        self._set_seeds(node, peers)
        # A restarted seed may know no other host, and has to hear from one during its search. Gossip alone would
        # rarely pick the seed's first port in time, so one process of each host keeps calling it.
        self._seed_call = None
        if not peers or peers[min(peers)] == node.address:
            live_hosts = {Address.parse(address).host for address in _live_addresses(node)}
            if absent := [seed for seed, hosts in self._other_seeds(node).items() if not hosts or hosts - live_hosts]:
                self._seed_call = node.join(absent)
                self._seed_call.poll()
            self._saved_keys.retire_vacant_slots(node)

    def leave(self) -> None:
        if self._slot is None:
            return
        if node := self._node:
            self._restore_and_mark_as_leaving(node)
            if self._has_joined:
                with suppress(Closed, OSError):
                    self._answer_starting_process()
                    self._remember_other_hosts(node)
            with suppress(Closed):
                # A lone node would wait for silent seeds to confirm its departure, and one without seeds would found.
                wait(node.set_seeds([node.address]))
                wait_and_repeat(node.leave(), lambda: self._undo_deletion_while_leaving(node))
            # The node has saved the key's fingerprint as it stopped, so the next start would refuse any other key.
            with suppress(OSError):
                if self._generated_key and not self._directory.has_key():
                    self._directory.save_key(self._generated_key)
        self._slot.close()

    def load_counters(self) -> _native.Counters:
        """Returns the counters with the counts of all slots, some of which may have no process since a reload."""
        assert self._node and self._slot
        loaded_slot = self._slot.number if self._node.has_data_dir else None
        data_dirs = [self._directory.data_dir(slot) for slot in self._directory.slots() if slot != loaded_slot]
        counters, failures = wait(self._node.counters(data_dirs))
        for failure in failures:
            logger.warning("some counts may be missing: %s", failure)
        return counters

    def warnings(self, has_read_keys: bool = False) -> list[str]:
        if (node := self._node) is None:
            waiting = f"another process in {self._directory.path} is still starting"
            return self._directory.reasons_of_starting_process() or [waiting]
        warnings = [text for text in wait(node.warnings()) if not any(words in text for words in _REPLACED_WARNINGS)]
        warnings += self._contact_warnings(node) + self._saved_keys.damage_warnings()
        if has_read_keys and not wait(node.has_keys()):
            warnings.append(
                "no key has ever been written, so every read finds nothing: set a key, or if there were keys, check "
                f"that {self._directory.path} is on a persistent volume"
            )
        reason = None if self._has_joined else wait(node.not_ready_reason())
        return [*warnings, reason] if reason else warnings

    def _pause_because(self, lock: FileLock, reasons: str) -> None:
        with suppress(OSError):
            lock.write(reasons)
        self._pause()

    def _claim_slot(self, lock: FileLock) -> None:
        # Running processes that were given a key have no file to restore.
        key_due_at = 0 if self._settings.key else now() + SEARCH_SECONDS
        while self._directory.lacks_files_of_running_processes(needs_key=now() < key_due_at):
            self._pause_because(
                lock,
                f"files were deleted from {self._directory.path}, and its running processes have not written them "
                "again yet: check that none of them is suspended",
            )
        self._host_prefix = self._directory.claim_for_this_host()
        self._slot = Slot(self._directory)

    def _announce(self, node: _native.Node) -> _native.Node:
        assert self._slot
        self._remember_other_hosts(node)
        # If even an empty file has no room, this node finds the newcomers in `stay_connected`.
        with unless_disk_is_full():
            while self._slot.hold() and not self._slot.announce(node.address):
                self._pause()
        self._has_joined = True
        return node

    def _remember_other_hosts(self, node: _native.Node) -> None:
        """Any process may be the next to start, so the directory remembers the other hosts instead of each slot."""
        if not self._settings.listen:
            return
        own_host = {Address.parse(node.address).host}
        hosts = {Address.parse(address).host for _, address, _ in wait(node.members())} - own_host
        self._has_met_other_host |= bool(hosts)
        # An agent on this host may have seen the others go while no worker was running.
        if self._has_met_other_host or (self._missing_hosts and wait(node.are_other_machines_gone())):
            with suppress(OSError):
                self._directory.save_other_hosts(hosts)
        self._missing_hosts = set() if self._has_met_other_host else self._directory.other_hosts() - own_host
        wait(node.set_misses_other_machine(bool(self._missing_hosts)))

    def _restore_own_files(self, node: _native.Node) -> bool:
        """Undoes a deletion of the slot's files and the key. Returns false if another cluster has moved in since."""
        assert self._slot
        if not self._slot.hold():
            return False
        if self._has_joined:
            self._slot.announce(node.address)
        # The node writes its own files again, but does not create their directory.
        if node.has_data_dir:
            self._directory.data_dir(self._slot.number).mkdir(mode=0o700, exist_ok=True)
        announced = set(self._directory.announced_addresses().values())
        if not announced <= {address for _, address, _ in wait(node.members())}:
            return False
        if self._generated_key:
            self._directory.save_key(self._generated_key)
        return True

    def _restore_and_mark_as_leaving(self, node: _native.Node) -> None:
        """The node saves its keys again as it stops. A temporary `data_dir` that has been removed stays so."""
        assert self._slot
        is_own_directory = False
        with suppress(Closed, OSError):
            self._directory.create(parents=False)
            is_own_directory = self._restore_own_files(node)
        self._slot.mark_as_leaving()
        if is_own_directory:
            with suppress(Closed, OSError):
                self._restore_host_file(node)

    def _undo_deletion_while_leaving(self, node: _native.Node) -> None:
        assert self._slot
        with suppress(OSError):
            lacks_data_dir = node.has_data_dir and not self._directory.data_dir(self._slot.number).exists()
            # The host's file comes back last, and only once the other processes have restored theirs.
            if lacks_data_dir or not self._directory.host_prefix():
                self._restore_and_mark_as_leaving(node)

    def _restore_host_file(self, node: _native.Node) -> None:
        """Newcomers wait for this file, so it comes back after the encryption keys and every running process's slot."""
        if self._directory.host_prefix() == self._host_prefix:
            return
        names = (name for name, _, is_live in wait(node.members()) if is_live)
        matches = (re.fullmatch(rf"{re.escape(self._host_prefix)}-(\d+)", name) for name in names)
        if all(self._directory.is_slot_taken(int(match[1])) for match in matches if match):
            wait(node.restore_key_files())
            self._directory.restore_host(self._host_prefix)

    def _start_node(self, peers: dict[int, str]) -> _native.Node:
        assert self._slot
        settings = self._settings
        slot = self._slot
        if previous := self._node:
            self._node = None
            wait(previous.stop())
        # Most ports of the other seeds are silent too, so they are added after the start.
        self._seeds = [*peers.values()] or settings.seed_ports()
        # Without its lock, the slot does not make the name unique.
        prefix = self._host_prefix if slot.is_held else f"{self._host_prefix}-{os.urandom(3).hex()}"
        key = settings.key or self._directory.key()
        is_own_key = not settings.key or self._directory.is_generated_key(key)
        adopted_key = settings.adopted_key()
        # Whoever passes this directory's own key is extending its cluster to other hosts.
        if (settings.key and is_own_key) or (is_own_key and not peers and self._directory.has_lost_private_key()):
            adopted_key = _native.fingerprints(key)[0]

        def start(address: Address) -> _native.Node:
            name = f"{prefix}-{slot.number}"
            data_dir = self._directory.data_dir(slot.number)
            node = wait(_native.start(name, settings.cluster, data_dir, str(address), self._seeds, key, adopted_key))
            # The directory has accepted the key, so a refused process leaves nothing behind.
            if not settings.key:
                self._directory.save_key(key)
                self._generated_key = key
            elif not is_own_key:
                self._directory.record_explicit_key()
            return node

        while settings.listen:
            try:
                return start(Address(resolve_listen_host(settings.listen.host), settings.listen.port + slot.number))
            except PortInUse:
                if slot.is_held:
                    raise
                slot.number += 1
        # Peers recognise a restart sooner at the previous port.
        with suppress(ValueError, PortInUse):
            return start(Address("127.0.0.1", Address.parse(self._directory.last_address(slot.number)).port))
        return start(Address("127.0.0.1", 0))

    def _answer_starting_process(self) -> None:
        """Waits for a process that may have just chosen this node as a seed, and would wait for it in turn."""
        deadline = now() + _SEED_TIMEOUT_SECONDS
        while self._directory.has_busy_starting_process() and now() < deadline:
            _sleep_briefly()

    def _set_seeds(self, node: _native.Node, peers: dict[int, str]) -> None:
        seeds = [address for address in peers.values() if address != node.address] + self._settings.seed_ports()
        if seeds != self._seeds:
            self._seeds = seeds
            wait(node.set_seeds(seeds))

    def _found_or_join_other_hosts(self, node: _native.Node, lock: FileLock) -> None:
        # The lock stays held, or this host's processes could start a new, empty cluster among themselves.
        def pause() -> None:
            self._pause_because(lock, "\n".join(self.warnings()))

        search_ends_at = now() + SEARCH_SECONDS
        while self._settings.listen and not _is_ready(node):
            if now() >= search_ends_at and self._may_found(node):
                break
            pause()
        if (damage := self._saved_keys.damage_warnings()) and not wait(node.has_keys()):
            raise NotReady("; ".join(damage))
        wait(node.found())
        while not _is_ready(node):
            pause()
        if not wait(node.has_keys()):
            logger.warning("starting with an empty store, because no keys are saved in %s", self._directory.path)

    def _may_found(self, node: _native.Node) -> bool:
        # A lost disk must not look like an empty configuration while another host may have the keys.
        return (wait(node.has_whole_store()) or not self._other_seeds(node)) and not wait(node.has_key_mismatch())

    def _other_seeds(self, node: _native.Node) -> dict[str, set[str]]:
        """Returns the seeds that may be other hosts, with the IP addresses to which they resolve."""
        assert self._slot
        own = Address.parse(node.address)
        first_port = own.port - self._slot.number

        def is_own(seed: Address) -> bool:
            # Many hosts resolve their own name to a loopback address.
            is_own_host = seed.host == own.host or (is_loopback(seed.host) and not is_loopback(own.host))
            return is_own_host and seed.port >= first_port and (seed.port - first_port) % PORTS_PER_SEED == 0

        resolved = wait(node.seed_addresses())
        others = {}
        for seed in map(str, self._settings.seeds):
            addresses = [Address.parse(text) for text in resolved.get(seed, [])]
            if not addresses or not all(map(is_own, addresses)):
                others[seed] = {address.host for address in addresses if not is_own(address)}
        return others

    def _contact_warnings(self, node: _native.Node) -> list[str]:
        peers = set(self._directory.announced_addresses().values())
        members = wait(node.members())
        live = {address: name for name, address, is_live in members if is_live}
        live_hosts = {Address.parse(address).host for address in live}
        warnings = []
        if silent := sorted(peers - live.keys()):
            warnings.append(
                f"cannot reach {', '.join(silent)}, which also uses {self._directory.path}: check that this process is "
                "not suspended, and pass the same listen, seeds and key to all processes of a host"
            )
        if lost := [name for name, address, _ in members if Address.parse(address).host not in live_hosts]:
            warnings.append(
                f"cannot reach the host of {', '.join(lost)}, so its changes and messages are missing: check that it "
                "is running, and check the network"
            )
        elif self._missing_hosts:
            warnings.append(
                f"cannot reach {', '.join(sorted(self._missing_hosts))}, so its changes and messages are missing: "
                f"start that host, or delete {self._directory.path / 'other-hosts'} if it is gone for good"
            )
        elif all(name.startswith(self._host_prefix) for name in live.values()) and self._other_seeds(node):
            warnings.append(
                f"no other host answers at the seeds {', '.join(map(str, self._settings.seeds))}: start a node "
                "there, and check the names, the cluster name, and that the ports are open for UDP and TCP"
            )
        return warnings


def _sleep_briefly() -> None:
    """Unlike `pause`, this also works while the node is closing."""
    with suppress(TimeoutError):
        wait(_native.Event().wait(), POLL_SECONDS)


def _is_ready(node: _native.Node) -> bool:
    return wait(node.not_ready_reason()) is None


def _can_be_announced(node: _native.Node, peers: dict[int, str]) -> bool:
    return _is_ready(node) and not _live_addresses(node).isdisjoint(peers.values())


def _live_addresses(node: _native.Node) -> set[str]:
    return {address for _, address, is_live in wait(node.members()) if is_live}
