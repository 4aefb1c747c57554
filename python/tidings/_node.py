"""`Node`, the package's entry point."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TypeVar, final, overload

from . import _arguments, _native, _streams
from ._counters import Counters
from ._lifecycle import START_TIMEOUT, Lifecycle
from ._member import logger
from ._native import NotReady
from ._rate_limit import RateLimit, RateLimits
from ._settings import Settings
from ._streams import Gap, Message, Stream
from ._waiting import wait, wait_async

T = TypeVar("T")

# How long a read waits while the cluster's very first keys are arriving.
_READ_TIMEOUT = 2.0
_UNCONFIRMED = "no other process has confirmed the write yet, but it stays in effect and spreads when it can"


def _report(is_safe: bool) -> bool:
    if not is_safe:
        logger.warning("no other host is in reach, so the write is saved only on this one until they return")
    return is_safe


@final
class Node:
    """A member of the cluster named `cluster`. Create it at module level, also if the server forks afterwards.

    The constructor, `rate_limit` and streams without a callback start nothing. A callback starts the node in this
    process, or in its server's workers. Any other use starts the node in the calling process, and a forked child starts
    one of its own. `with` and `async with` start and close the node.

    Args:
        cluster: The application's name. Processes with the same name and directory find each other.
        data_dir: The persistent directory in which the directory `cluster` is created. The default is
            `$XDG_STATE_HOME/tidings`, or `~/.local/state/tidings`.
        listen: This host's address and first port, as `HOST:PORT`. Further processes take the following ports. By
            default, the node listens only on loopback.
        seeds: The `listen` addresses of some or all hosts, or the gossip addresses of agents.
        key: The cluster's encryption key, as 32 random bytes in base64. `listen` requires one. If an agent
            rotates it, the directory saves the new key, and uses that in place of this one.
        adopt_key: The fingerprint of a new `key`, under which the directory keeps its contents. A directory otherwise
            refuses a key that it has never been used with. The default is `$TIDINGS_ADOPT_KEY`.
    """

    def __init__(
        self,
        cluster: str,
        *,
        data_dir: str | os.PathLike[str] | None = None,
        listen: str | None = None,
        seeds: Sequence[str] = (),
        key: str | None = None,
        adopt_key: str | None = None,
    ) -> None:
        self._lifecycle = Lifecycle(Settings(cluster, data_dir, listen, seeds, key, adopt_key))
        self._rate_limits = RateLimits(self._lifecycle)
        self._counters = Counters(self._lifecycle)

    def start(self, timeout: float | None = START_TIMEOUT) -> Node:
        """Starts the node unless it is running, and returns it once its keys are readable.

        A closed node starts again, with its limits and its open streams. Subscriptions then begin with a `Gap`. If the
        default directory has changed since the node started, as in a test, the node starts again in the new one.

        Raises:
            NotReady: The node does not have the keys after `timeout` seconds. It keeps trying.
            Error: The node cannot use its directory or its port.
        """
        seconds = _arguments.timeout(timeout)
        if self._lifecycle.is_in_former_directory():
            self.close()
        self._lifecycle.reopen()
        self._lifecycle.node(seconds)
        return self

    async def start_async(self, timeout: float | None = START_TIMEOUT) -> Node:
        """Like `start`."""
        seconds = _arguments.timeout(timeout)
        if self._lifecycle.is_in_former_directory():
            await self.close_async()
        self._lifecycle.reopen()
        await self._lifecycle.node_async(seconds)
        return self

    def close(self) -> None:
        """Delivers this node's pending messages, and leaves the cluster. It also runs at exit.

        Afterwards, whatever needs a running node raises `Closed`, until `start` or `with` opens the node again.
        """
        self._lifecycle.close()

    async def close_async(self) -> None:
        """Like `close`."""
        await self._lifecycle.close_async()

    def __enter__(self) -> Node:
        try:
            return self.start()
        except BaseException:
            self.close()
            raise

    def __exit__(self, *exception: object) -> None:
        self.close()

    async def __aenter__(self) -> Node:
        try:
            return await self.start_async()
        except BaseException:
            await self.close_async()
            raise

    async def __aexit__(self, *exception: object) -> None:
        await self.close_async()

    @overload
    def get(self, key: str) -> bytes | None: ...

    @overload
    def get(self, key: str, default: T) -> bytes | T: ...

    def get(self, key: str, default: object = None) -> object:
        """Returns the value of `key` from this process's memory, or `default` if the key does not exist.

        The value is always `bytes`, which never equal a `str`. Write `node.get("flag", b"off") == b"on"`.
        """
        value = self._read(_native.Node.get, _arguments.text("key", key))
        return default if value is None else value

    def get_prefix(self, prefix: str = "") -> dict[str, bytes]:
        """Returns all keys that begin with `prefix`, with their values."""
        return self._read(_native.Node.get_prefix, _arguments.text("prefix", prefix))

    def set(self, key: str, value: str | bytes, timeout: float | None = 5) -> bool:
        """Saves `value`, and waits until another host has saved it too, or another process in a cluster of one host.

        Returns `False`, and logs a warning, if the other hosts have failed or are out of reach. The write then stays in
        effect, and spreads when they return. A host whose processes have all closed is no longer part of the cluster.

        Of two concurrent writes of one key, one silently loses. Unlike in Django's cache, `timeout` only limits the
        wait. Keys never expire.

        Raises:
            TimeoutError: A live process has not confirmed the write in time. It still spreads.
        """
        return self._write(key, _arguments.data("value", value), timeout)

    async def set_async(self, key: str, value: str | bytes, timeout: float | None = 5) -> bool:
        """Like `set`. A cancelled write may still take effect."""
        return await self._write_async(key, _arguments.data("value", value), timeout)

    def set_many(self, values: Mapping[str, str | bytes], timeout: float | None = 5) -> bool:
        """Saves all `values` in one step, or none of them, and waits like `set`.

        That is no transaction, because each key can lose to a concurrent write.
        """
        items = _arguments.items("values", values)
        seconds = _arguments.timeout(timeout)
        return _report(wait(self._lifecycle.node().set_many(items), seconds, _UNCONFIRMED))

    async def set_many_async(self, values: Mapping[str, str | bytes], timeout: float | None = 5) -> bool:
        """Like `set_many`. A cancelled write may still take effect."""
        items = _arguments.items("values", values)
        seconds = _arguments.timeout(timeout)
        return _report(await wait_async((await self._lifecycle.node_async()).set_many(items), seconds, _UNCONFIRMED))

    def delete(self, key: str, timeout: float | None = 5) -> bool:
        """Deletes `key` if it exists, and waits like `set`."""
        return self._write(key, None, timeout)

    async def delete_async(self, key: str, timeout: float | None = 5) -> bool:
        """Like `delete`."""
        return await self._write_async(key, None, timeout)

    def delete_prefix(self, prefix: str, timeout: float | None = 5) -> bool:
        """Deletes all keys that begin with `prefix` in one step, and waits like `set`.

        Raises:
            ValueError: `prefix` is empty, begins with a slash, or ends in a letter or a digit. Name a folder, such as
                "app/".
        """
        prefix = _arguments.deleted_prefix(prefix)
        seconds = _arguments.timeout(timeout)
        return _report(wait(self._lifecycle.node().delete_prefix(prefix), seconds, _UNCONFIRMED))

    async def delete_prefix_async(self, prefix: str, timeout: float | None = 5) -> bool:
        """Like `delete_prefix`."""
        prefix = _arguments.deleted_prefix(prefix)
        seconds = _arguments.timeout(timeout)
        return _report(
            await wait_async((await self._lifecycle.node_async()).delete_prefix(prefix), seconds, _UNCONFIRMED)
        )

    def watch(
        self, prefix: str = "", callback: Callable[[dict[str, bytes]], object] | None = None
    ) -> Stream[dict[str, bytes]]:
        """Yields all keys that begin with `prefix`, at once and after each change. A slow reader skips states.

        A `callback` gets the items on a daemon thread of its own, and its exceptions are logged. This method
        then starts the node, for which it waits up to ten seconds, and waits up to two for the callback's first call.
        """
        self._lifecycle.has_read_keys = True
        return _streams.watch(self._lifecycle, _arguments.text("prefix", prefix), callback)

    def publish(self, topic: str, value: str | bytes) -> None:
        """Sends `value` to every subscriber of `topic`, including those in this process."""
        arguments = (_arguments.text("topic", topic), _arguments.data("value", value))
        wait(self._lifecycle.node().publish(*arguments))

    async def publish_async(self, topic: str, value: str | bytes) -> None:
        """Like `publish`. A cancelled call may still publish."""
        arguments = (_arguments.text("topic", topic), _arguments.data("value", value))
        await wait_async((await self._lifecycle.node_async()).publish(*arguments))

    def subscribe(self, topic: str, callback: Callable[[Message | Gap], object] | None = None) -> Stream[Message | Gap]:
        """Yields each publisher's messages in order, and a `Gap` in place of lost ones.

        The subscription begins now if the node is running, and otherwise when it starts. In the latter case, it
        begins with a `Gap`, because the program may have filled a cache in the meantime. A stream without a callback
        gets none if the calling thread goes on to start the node, and succeeds at once. A `callback` runs as in
        `watch`, and starts the node in the background.
        """
        _native.validate_topic(_arguments.text("topic", topic))
        return _streams.subscribe(self._lifecycle, topic, callback)

    def rate_limit(self, name: str, per_second: float, burst: float | None = None) -> RateLimit:
        """Returns the limit `name`, which admits `per_second` requests a second in the whole cluster.

        While it is unused, the limit saves up `burst` seconds' worth of requests. The default is a second, or
        four requests for each process if that is more. For a strict quota, pass a small one, such as 0.05. Asking for
        the same name again returns the same limit, with the new rate and burst.

        Do not name a limit after each client, because the processes would reject many requests within the limit, and
        each name costs gossip. Use `counters` for that.
        """
        return self._rate_limits.get_or_create(name, per_second, burst)

    @property
    def counters(self) -> Counters:
        """The cluster's counters that expire, which suit a limit for each client."""
        return self._counters

    @property
    def name(self) -> str:
        """The name of this process's node."""
        return self._lifecycle.node().name

    def members(self) -> list[str]:
        """Returns the sorted names of the live nodes, including this one."""
        return sorted(name for name, _, is_live in wait(self._lifecycle.node().members()) if is_live)

    def route(self, key: str | bytes) -> str:
        """Returns the name of the Python process that is responsible for `key`. Nodes with the same members agree."""
        data = _arguments.data("key", key)
        return wait(self._lifecycle.node().route(data))

    def warnings(self) -> list[str]:
        """Returns the node's current problems, which also go to the logger `tidings`."""
        try:
            self._lifecycle.node()
        except NotReady as error:
            return [str(error)]
        return self._lifecycle.runner().warnings()

    def _read(self, read: Callable[[_native.Node, str], T], key: str) -> T:
        node = self._lifecycle.node()
        self._lifecycle.has_read_keys = True
        try:
            return read(node, key)
        except NotReady:
            with suppress(TimeoutError):
                wait(node.ready(), _READ_TIMEOUT)
        return read(node, key)

    def _write(self, key: str, value: bytes | None, timeout: float | None) -> bool:
        key = _arguments.text("key", key)
        seconds = _arguments.timeout(timeout)
        return _report(wait(self._lifecycle.node().write(key, value), seconds, _UNCONFIRMED))

    async def _write_async(self, key: str, value: bytes | None, timeout: float | None) -> bool:
        key = _arguments.text("key", key)
        seconds = _arguments.timeout(timeout)
        return _report(await wait_async((await self._lifecycle.node_async()).write(key, value), seconds, _UNCONFIRMED))
