"""Shared settings, cache invalidation and rate limits for the workers of a service, without a server.

Each process runs a gossip node of its own, and finds the others by itself::

    node = tidings.Node("shop")
    node.set("flags/new-cart", "on")
    assert node.get("flags/new-cart") == b"on"
"""

from ._counters import Count, Counters
from ._native import Closed, Error, NotReady
from ._node import Node
from ._rate_limit import RateLimit
from ._streams import Gap, Message, Stream

__all__ = ["Closed", "Count", "Counters", "Error", "Gap", "Message", "Node", "NotReady", "RateLimit", "Stream"]
