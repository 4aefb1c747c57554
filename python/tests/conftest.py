import contextlib

import pytest
from harness import Worker

import tidings


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    """Redirects the default directory, and returns that of the cluster `shop`."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    return tmp_path / "state/tidings/shop"


@pytest.fixture
def cleanup():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def new_node(cleanup):
    def create(cluster="shop", **arguments):
        return cleanup.enter_context(contextlib.closing(tidings.Node(cluster, **arguments)))

    return create


@pytest.fixture
def node(new_node):
    return new_node()


@pytest.fixture
def new_worker(cleanup):
    def create(prefix=(), **arguments):
        worker = Worker(prefix)
        cleanup.callback(worker.kill)
        worker.run(f"node = tidings.Node('shop', **{arguments!r})")
        return worker

    return create
