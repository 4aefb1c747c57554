"""The arguments of `Node`, checked."""

from __future__ import annotations

import ipaddress
import os
import re
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from . import _arguments, _native
from ._native import Error

# The number of consecutive ports that a seed stands for, because a reload can vacate the first ones.
PORTS_PER_SEED = 16
_MAX_PORT = 65535


class Address(NamedTuple):
    host: str
    port: int

    @staticmethod
    def parse(text: str, argument: str = "an address") -> Address:
        match = re.fullmatch(r"(?:\[([\w:.%]+)\]|([\w.-]+)):(\d{1,5})", text.strip(), re.ASCII)
        if not match or not 0 < int(match[3]) <= _MAX_PORT:
            raise ValueError(f"{argument} must be HOST:PORT, such as '10.0.0.7:9400' or '[::1]:9400', not {text!r}")
        return Address(match[1] or match[2], int(match[3]))

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Settings:
    def __init__(
        self,
        cluster: str,
        data_dir: str | os.PathLike[str] | None,
        listen: str | None,
        seeds: Sequence[str],
        key: str | None,
        adopt_key: str | None = None,
    ) -> None:
        if not re.fullmatch(r"\w[\w.-]*", _arguments.text("cluster", cluster)) or len(cluster.encode()) > 64:
            raise ValueError(
                f"cluster must be up to 64 letters, digits, '_', '.' or '-', as in 'shop', not {cluster!r}"
            )
        if data_dir == "":
            raise ValueError("data_dir is empty: pass a directory, or None for the default")
        if isinstance(seeds, str) or not isinstance(seeds, Sequence):
            raise TypeError(f"seeds must be a list, such as ['10.0.0.7:9400'], not {type(seeds).__name__}")
        self.cluster = cluster
        self._data_dir = None if data_dir is None else Path(data_dir).expanduser().absolute()
        self.listen = None if listen is None else Address.parse(_arguments.text("listen", listen), "listen")
        self.seeds = [Address.parse(_arguments.text("a seed", seed), "a seed") for seed in seeds]
        self.key = None if key is None else _check_key(key)
        self._adopt_key = None if adopt_key is None else _check_fingerprint(adopt_key)
        if self.listen is None and self.seeds:
            raise ValueError("seeds need listen: pass an address of this host, as in listen='10.0.0.7:9400'")
        if self.listen is not None and self.listen.host in ("0.0.0.0", "::"):
            raise ValueError(f"other hosts cannot connect to {listen!r}: pass this host's own address in listen")
        if self.listen is not None and self.key is None:
            raise ValueError(
                "listen needs key: on every host, pass the contents of the file `key` in the first host's directory, "
                "or for a new cluster the same output of `openssl rand -base64 32`"
            )

    def directory(self) -> Path:
        """Returns the application's directory. The default is looked up late, so that tests can redirect it."""
        if self._data_dir is not None:
            return self._data_dir / self.cluster
        for state_home in (os.environ.get("XDG_STATE_HOME", ""), os.path.expanduser("~/.local/state")):
            if os.path.isabs(state_home):
                return Path(state_home, "tidings", self.cluster)
        raise Error("this user has no home directory: pass a persistent directory in data_dir")

    def adopted_key(self) -> str | None:
        """Returns the fingerprint of a key that the directory accepts, although it has not been used with it."""
        return self._adopt_key or os.environ.get("TIDINGS_ADOPT_KEY")

    def seed_ports(self) -> list[str]:
        """Returns all addresses that the seeds stand for, with the most promising ones first."""
        # Without any seed, the library would found a cluster before other hosts can contact this one.
        seeds = self.seeds or ([self.listen] if self.listen else [])
        # This host's processes find each other through the directory, and its other ports may be another application's.
        addresses = (
            Address(seed.host, seed.port + offset)
            for offset in range(PORTS_PER_SEED)
            for seed in seeds
            if offset == 0 or seed != self.listen
        )
        return [str(address) for address in addresses if address.port <= _MAX_PORT]


def resolve_listen_host(host: str) -> str:
    try:
        addresses = [str(info[4][0]) for info in socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM)]
    except (OSError, UnicodeError) as error:
        raise Error(f"cannot resolve {host!r} ({error}): pass an IP address of this host in listen") from error
    return min(addresses, key=lambda address: (is_loopback(address), ":" in address))


def is_loopback(ip: str) -> bool:
    return ipaddress.ip_address(ip).is_loopback


def _check_key(key: str) -> str:
    try:
        _native.fingerprints(_arguments.text("key", key))
    except ValueError as error:
        raise ValueError(f"key is invalid ({error}): pass the output of `openssl rand -base64 32`") from None
    return key


def _check_fingerprint(fingerprint: str) -> str:
    if not re.fullmatch(r"[0-9a-fA-F]{8}", _arguments.text("adopt_key", fingerprint).strip()):
        raise ValueError("adopt_key must be a fingerprint such as '1f007390': pass the one that the error printed")
    return fingerprint
