"""Checks the arguments that several methods take."""

import math
from collections.abc import Mapping

_MAX_AMOUNT = 2**32 - 1
_MAX_INT64 = 2**63 - 1


def text(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {type(value).__name__}")
    return value


def data(name: str, value: object) -> bytes:
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise TypeError(f"{name} must be str or bytes, not {type(value).__name__}: convert it with str() or json.dumps()")


def items(name: str, value: object) -> list[tuple[str, bytes]]:
    if not isinstance(value, Mapping):
        raise TypeError(f"{name} must be a dict, not {type(value).__name__}")
    return [(text("each key", key), data(f"the value of {key!r:.60}", item)) for key, item in value.items()]


def number(name: str, value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise TypeError(f"{name} must be an int or a float, not {type(value).__name__}")
    if not value >= 0:
        raise ValueError(f"{name} must be zero or more, not {value}")
    return value


def amount(name: str, value: object) -> int:
    if not isinstance(value, int):
        raise TypeError(f"{name} must be an int, not {type(value).__name__}")
    if not 0 <= value <= _MAX_AMOUNT:
        raise ValueError(f"{name} must be between 0 and {_MAX_AMOUNT}, not {value}")
    return value


def int64(name: str, value: object) -> int:
    """Returns the nearest value that has 64 bits."""
    if not isinstance(value, int):
        raise TypeError(f"{name} must be an int, not {type(value).__name__}")
    return value if abs(value) <= _MAX_INT64 else max(-_MAX_INT64, min(value, _MAX_INT64))


def limit(value: object) -> int | None:
    if value is None:
        return None
    if (nearest := int64("limit", value)) < 0:
        raise ValueError(f"limit must be zero or more, not {value}")
    return nearest


def timeout(value: object) -> float:
    return math.inf if value is None else number("timeout", value)


def deleted_prefix(prefix: str) -> str:
    if not text("prefix", prefix) or prefix.startswith("/"):
        raise ValueError('prefix must not be empty or begin with a slash: name a folder, such as "app/"')
    return prefix
