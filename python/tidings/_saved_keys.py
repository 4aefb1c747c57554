"""Takes over the keys that other slots have saved, because any slot may have the only copy of a write.

A vacant slot is then *retired*: its store is deleted, so that no later start reads it again.
"""

from __future__ import annotations

from . import _native
from ._directory import Directory
from ._waiting import now, wait

# A slot that is taken again sooner, as in a worker's restart, keeps its store.
_VACANT_SECONDS = 10.0
# How long a store that is damaged, or that this process cannot save, is left alone.
_RETRY_SECONDS = 600.0


class SavedKeys:
    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._damage: dict[int, str] = {}
        self._due_times: dict[int, float] = {}

    def damage_warnings(self) -> list[str]:
        return list(self._damage.values())

    def merge_at_start(self, node: _native.Node, own_slot: int, is_first: bool) -> None:
        """Only a host's first process reads the other stores, and passes them on. Needs the start lock."""
        self._damage = {}
        for slot in self._directory.slots():
            if slot == own_slot:
                if not node.has_loaded_keys:
                    self._merge(node, slot, is_vacant=False)
            # Only a slot shows that there are no keys.
            elif is_first or self._directory.has_empty_store(slot):
                self._merge(node, slot, is_vacant=self._directory.is_vacant(slot))

    def retire_vacant_slots(self, node: _native.Node) -> None:
        """Retires those that have been vacant for a while. One process of each host calls this every few seconds."""
        slots = [slot for slot in self._directory.slots() if self._is_retirable(slot)]
        self._due_times = {slot: self._due_times.get(slot, now() + _VACANT_SECONDS) for slot in slots}
        for slot in slots:
            if now() >= self._due_times[slot]:
                with self._directory.start_lock_if_free() as is_held:
                    if is_held and self._is_retirable(slot):
                        self._merge(node, slot, is_vacant=True)

    def _is_retirable(self, slot: int) -> bool:
        return self._directory.has_store(slot) and self._directory.is_vacant(slot)

    def _merge(self, node: _native.Node, slot: int, is_vacant: bool) -> None:
        failure = wait(node.merge_saved(self._directory.data_dir(slot), is_vacant))
        # Other threads read the warnings.
        damage = {other: text for other, text in self._damage.items() if other != slot}
        if failure:
            damage[slot] = (
                f"cannot read the saved keys in {failure[0]} ({failure[1]}): restore that directory from a backup, or "
                "delete it to go on without them, and then restart"
            )
        self._damage = damage
        if is_vacant and self._directory.has_store(slot):
            self._due_times[slot] = now() + _RETRY_SECONDS
        else:
            self._due_times.pop(slot, None)
