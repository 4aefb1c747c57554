"""The stores of vacant slots, and the disk space of the others."""

import random
import shutil
import time

import pytest
from harness import WorkerError, wait_until

from tidings import _runner, _saved_keys

IMPATIENT = "from tidings import _runner, _saved_keys; _runner._REVIEW_SECONDS = 0.05; _saved_keys._VACANT_SECONDS = 0"


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(_runner, "_REVIEW_SECONDS", 0.05)
    monkeypatch.setattr(_saved_keys, "_VACANT_SECONDS", 0)


def slots_with_stores(directory):
    return sorted(path.parent.name for path in directory.glob("slot-*/shared-*"))


def write_only_to_second_slot(new_node, **values):
    first, second = new_node().start(), new_node().start()
    first.set("color", "red")
    first.close()
    second.set_many(values)
    second.close()


def test_first_process_saves_the_other_stores_before_it_deletes_them(new_node, new_worker, directory):
    write_only_to_second_slot(new_node, size="9")
    worker = new_worker()
    worker.run("_ = node.start()")
    worker.kill()
    assert slots_with_stores(directory) == ["slot-0"]
    assert new_node().get_prefix() == {"color": b"red", "size": b"9"}


def test_running_process_retires_a_slot_that_later_ones_do_not_read(new_node, directory, tmp_path, request):
    write_only_to_second_slot(new_node, size="9")
    shutil.move(directory / "slot-1", tmp_path / "slot")
    first = new_node().start()
    shutil.move(tmp_path / "slot", directory / "slot-5")
    second = new_node().start()
    assert second.get("size") is None
    request.getfixturevalue("impatient")
    wait_until(lambda: second.get("size") == first.get("size") == b"9")
    wait_until(lambda: slots_with_stores(directory) == ["slot-0", "slot-1"])


def test_damaged_store_stays(new_node, directory, impatient):
    write_only_to_second_slot(new_node, size="9")
    for path in directory.glob("slot-1/shared-*/store/state-*"):
        path.write_bytes(b"damaged")
    assert "slot-1" in " ".join(new_node().warnings())
    assert slots_with_stores(directory) == ["slot-0", "slot-1"]


def test_interrupted_deletion_is_finished(new_node, directory):
    write_only_to_second_slot(new_node, size="9")
    [store] = directory.glob("slot-1/shared-*")
    store.rename(store.with_name("retired"))
    assert new_node().warnings() == []
    assert not store.with_name("retired").exists()


def test_files_shrink_after_a_deletion(node, directory):
    def size():
        return sum(path.stat().st_size for path in directory.glob("slot-0/shared-*/store/*"))

    node.set_many({f"keys/{number}": bytes(10_000) for number in range(500)})
    assert size() > 10_000_000
    node.delete_prefix("keys/")
    wait_until(lambda: size() < 1_000_000)


@pytest.mark.slow
def test_a_hundred_kills_lose_no_confirmed_write(new_worker, new_node):
    rng = random.Random(161)
    confirmed = {f"keys/{number}": bytes(400) for number in range(20_000)}
    with new_node() as node:
        node.set_many(confirmed)

    def start():
        worker = new_worker()
        worker.run(IMPATIENT)
        worker.send("_ = node.start(60)")
        return worker

    running = []
    for number in range(100):
        while len(running) < rng.randint(1, 4):
            running.append(start())
            running[-1].receive()
        try:
            if rng.choice(running).run(f"node.set('writes/{number}', 'x', timeout=1)"):
                confirmed[f"writes/{number}"] = b"x"
        except WorkerError as error:
            assert "TimeoutError" in str(error)
        # The survivors retire the victims' slots, and so does a first process as it starts.
        rng.shuffle(running)
        victims = [running.pop() for _ in range(rng.randint(1, len(running)))]
        for worker in victims:
            worker.kill()
            time.sleep(rng.uniform(0, 0.15))
        if not running:
            starting = start()
            time.sleep(rng.uniform(0, 0.3))
            starting.kill()
    for worker in running:
        worker.kill()
    assert len(confirmed) > 20_050
    assert confirmed.items() <= new_node().get_prefix().items()
