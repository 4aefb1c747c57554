"""Saved keys stay in their installation."""

import re

import pytest
from harness import KEY, OTHER_KEY

import tidings


def suggested_fingerprint(node):
    with pytest.raises(tidings.Error, match="may belong to another installation") as refusal:
        node.get("db/url")
    return re.search(r"TIDINGS_ADOPT_KEY=(\w+)", str(refusal.value))[1]


@pytest.mark.parametrize(("first_key", "second_key"), [(KEY, OTHER_KEY), (None, KEY), (KEY, None)])
def test_script_cannot_carry_keys_to_another_installation(new_node, first_key, second_key):
    with new_node(key=first_key) as staging:
        staging.set("db/url", "staging")
    fingerprint = suggested_fingerprint(new_node(key=second_key))
    with new_node(key=second_key, adopt_key=fingerprint) as node:
        assert node.get("db/url") == b"staging"
    with new_node(key=second_key) as node:
        assert node.get("db/url") == b"staging"


def test_new_slot_is_refused_too(new_node):
    running = new_node(key=KEY).start()
    suggested_fingerprint(new_node(key=OTHER_KEY))
    assert running.members() == [running.name]


def test_one_adoption_covers_every_slot(new_node, monkeypatch):
    with new_node(key=KEY) as first, new_node(key=KEY):
        first.set("db/url", "staging")
    with monkeypatch.context() as patch:
        patch.setenv("TIDINGS_ADOPT_KEY", suggested_fingerprint(new_node(key=OTHER_KEY)))
        new_node(key=OTHER_KEY).start().close()
    with new_node(key=OTHER_KEY), new_node(key=OTHER_KEY) as second:
        assert second.get("db/url") == b"staging"


def test_rotation_by_restarts_needs_no_adoption(new_node):
    with new_node(key=KEY) as node:
        node.set("db/url", "staging")
    for key in (f"{KEY}\n{OTHER_KEY}", OTHER_KEY):
        with new_node(key=key) as node:
            assert node.get("db/url") == b"staging"


def test_adopt_key_takes_only_a_fingerprint():
    with pytest.raises(ValueError, match="must be a fingerprint") as error:
        tidings.Node("shop", adopt_key=KEY)
    assert KEY not in str(error.value)


def test_script_without_the_key_does_not_claim_a_directory_of_an_earlier_release(new_node, directory):
    with new_node(key=KEY) as node:
        node.set("db/url", "production")
    (directory / "installation").unlink()
    with pytest.raises(tidings.Error, match="was last used with `key`"):
        new_node().start()
    assert new_node(key=KEY).get("db/url") == b"production"


@pytest.mark.parametrize("damage", ["", "garbled"])
def test_lone_host_starts_without_its_generated_key(new_node, directory, damage):
    with new_node() as node:
        node.set("db/url", "real")
    if damage:
        (directory / "key").write_text(damage)
        with pytest.raises(tidings.Error, match="delete that file"):
            new_node().start()
    (directory / "key").unlink()
    for _ in range(2):
        with new_node() as node:
            assert node.get("db/url") == b"real"


def test_refused_script_leaves_no_key_behind(new_node, directory):
    with new_node(key=KEY) as node:
        node.set("db/url", "production")
    suggested_fingerprint(new_node())
    assert not (directory / "key").exists()


def test_generated_key_is_not_replaced_once_the_host_has_another(new_node, directory):
    with new_node() as node:
        node.set("db/url", "production")
    new_node(key=KEY, adopt_key=suggested_fingerprint(new_node(key=KEY))).start().close()
    (directory / "key").unlink()
    suggested_fingerprint(new_node())
