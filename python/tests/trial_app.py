"""The application of `test_servers.py`, for WSGI and ASGI. Each worker appends what it sees to `events/PID`."""

import atexit
import itertools
import json
import os
import threading
import time

import tidings

node = tidings.Node("shop")


def record(kind, **fields):
    with open(f"events/{os.getpid()}", "a") as file:
        file.write(json.dumps({"kind": kind, "at": time.monotonic(), **fields}) + "\n")


def on_item(item):
    if isinstance(item, tidings.Gap):
        record("gap", node=item.node)
    else:
        record("message", node=item.node, id=json.loads(item.value))


node.subscribe("ticks", on_item)


def begin():
    """Starts the node and a publisher, and returns the function that closes them."""
    keys = {key: int(value) for key, value in node.get_prefix().items()}
    record("started", node=node.name, keys=keys)
    stop = threading.Event()

    def publish():
        for number in itertools.count():
            sent_at = time.monotonic()
            node.publish("ticks", json.dumps([os.getpid(), number]))
            record("sent", number=number, sent_at=sent_at, members=node.members())
            if stop.wait(0.1):
                return

    publisher = threading.Thread(target=publish, daemon=True)
    publisher.start()

    def end():
        stop.set()
        publisher.join()
        record("closing")
        node.close()
        record("closed")

    return end


def wsgi(environ, start_response):
    if number := environ["PATH_INFO"].strip("/"):
        node.set(f"unique/{number}", number)
        node.set("latest", number)
    start_response("200 OK", [("Content-Length", "0")])
    return []


def begin_in_gunicorn():
    atexit.register(begin())


async def asgi(scope, receive, send):
    if scope["type"] == "lifespan":
        await receive()
        async with node:
            end = begin()
            await send({"type": "lifespan.startup.complete"})
            await receive()
            end()
        await send({"type": "lifespan.shutdown.complete"})
        return
    if number := scope["path"].strip("/"):
        await node.set_async(f"unique/{number}", number)
        await node.set_async("latest", number)
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body"})
