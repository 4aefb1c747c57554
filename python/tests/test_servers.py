"""Random reloads, recyclings, kills, restarts and changes of the worker count, under real servers."""

import collections
import contextlib
import itertools
import json
import os
import random
import shutil
import signal
import socket
import threading
import time
from pathlib import Path

import pytest
from harness import PATIENCE, kill_group, start_group, wait_until

GUNICORN = "gunicorn trial_app:wsgi --config hooks.py --bind unix:http --max-requests 40 --max-requests-jitter 20"
SERVERS = {
    "gunicorn": GUNICORN,
    "preload": GUNICORN + " --preload",
    # A gevent worker misses a SIGTERM that arrives as it boots, and its master then waits for the whole timeout.
    "gevent": GUNICORN + " --worker-class gevent --graceful-timeout 10",
    "uvicorn": "uvicorn trial_app:asgi --uds http --limit-max-requests 50 --no-access-log",
}
# A write or a message may take this many seconds to reach a worker.
ALLOWANCE = 2


class Trial:
    def __init__(self, command, cleanup):
        shutil.copy(Path(__file__).with_name("trial_app.py"), ".")
        Path("hooks.py").write_text("def post_worker_init(worker): __import__('trial_app').begin_in_gunicorn()")
        Path("events").mkdir()
        self.command = command
        self.rng = random.Random(1)
        self.acknowledged = {}
        self.events = collections.defaultdict(list)
        self.offsets = collections.defaultdict(int)
        self.start()
        cleanup.callback(lambda: kill_group(self.server))

    def start(self):
        Path("http").unlink(missing_ok=True)
        with open("server.log", "a") as log:
            self.server = start_group([*self.command.split(), "--workers", str(self.rng.randint(2, 5))], stderr=log)
        # Until a worker runs, the master may lack its signal handlers.
        wait_until(self.workers)

    def request(self, path):
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as client:
            client.settimeout(10)
            client.connect("http")
            client.sendall(f"GET /{path} HTTP/1.0\r\n\r\n".encode())
            return b" 200 " in client.recv(1024)

    def write_until(self, stop):
        for number in itertools.count(1):
            if self.request(number):
                self.acknowledged[number] = time.monotonic()
            if stop.wait(0.25):
                return

    def workers(self):
        """Reads the new events, and returns the running workers' node names by process ID."""
        for path in Path("events").iterdir():
            with path.open("rb") as file:
                file.seek(self.offsets[path])
                lines = [line for line in file if line.endswith(b"\n")]
            self.offsets[path] += sum(map(len, lines))
            self.events[int(path.name)] += map(json.loads, lines)
        return {pid: start["node"] for pid in self.events if is_running(pid) for start in self.of(pid, "started")}

    def of(self, pid, kind):
        return [event for event in self.events[pid] if event["kind"] == kind]

    def is_united(self):
        workers = self.workers()
        views = [[event["members"] for event in self.of(pid, "sent")[-1:]] for pid in workers]
        return workers and all(view and set(view[0]) >= set(workers.values()) for view in views)

    def act(self, action):
        if action == "recycle":
            for _ in range(60):
                self.request("")
        elif action == "kill":
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.rng.choice(sorted(wait_until(self.workers))), signal.SIGKILL)
        elif action in ("restart", "kill all"):
            if action == "restart":
                self.server.terminate()
                self.server.wait(PATIENCE)
            kill_group(self.server)
            wait_until(lambda: not self.workers())
            self.start()
        else:
            self.server.send_signal({"reload": signal.SIGHUP, "more": signal.SIGTTIN, "fewer": signal.SIGTTOU}[action])

    def check_starts(self):
        for pid in list(self.events):
            for start in self.of(pid, "started"):
                due = [number for number, at in self.acknowledged.items() if at < start["at"] - ALLOWANCE]
                assert [number for number in due if f"unique/{number}" not in start["keys"]] == [], pid
                assert start["keys"].get("latest", 0) >= max(due, default=0), pid

    def check_messages(self, survivors):
        """Returns the number of deliveries that were due."""
        due_count = 0
        publishers = [pid for pid in self.events if pid in survivors or self.of(pid, "closed")]
        sent = {pid: self.of(pid, "sent") for pid in publishers}
        for subscriber, events in self.events.items():
            for start, publisher in itertools.product(self.of(subscriber, "started"), publishers):
                until = (self.of(subscriber, "closing") or events)[-1]["at"] - ALLOWANCE
                due = [event["number"] for event in sent[publisher] if start["at"] < event["sent_at"] < until]
                if due:
                    due_count += len(due)
                    name = self.of(publisher, "started")[0]["node"]
                    items = [item for item in events if item["kind"] in ("message", "gap") and item["node"] == name]
                    assert unexplained_losses(publisher, due, items) == [], (subscriber, publisher)
        return due_count


def unexplained_losses(publisher, due, items):
    """Returns the due messages that are missing without a gap in their place."""
    received = [(item["id"][1], index) for index, item in enumerate(items) if item.get("id", [0])[0] == publisher]
    numbers = [number for number, _ in received]
    assert numbers == sorted(set(numbers)), "messages were repeated or reordered"

    def has_gap(missing):
        after = max((index for number, index in received if number < missing), default=0)
        before = min((index for number, index in received if number > missing), default=len(items))
        return any(item["kind"] == "gap" for item in items[after:before])

    return [number for number in sorted(set(due) - set(numbers)) if not has_gap(number)]


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


@pytest.mark.slow
@pytest.mark.parametrize("server", SERVERS)
def test_random_disruptions(server, cleanup, node):
    trial = Trial(SERVERS[server], cleanup)
    stop = threading.Event()
    cleanup.callback(stop.set)
    writer = threading.Thread(target=trial.write_until, args=(stop,))
    writer.start()
    for action in trial.rng.choices(["reload", "recycle", "kill", "restart", "kill all", "more", "fewer"], k=100):
        trial.act(action)
        # Half of the disruptions overlap with the next one.
        time.sleep(trial.rng.uniform(0, 0.5))
        if trial.rng.random() < 0.5:
            time.sleep(trial.rng.uniform(0, 3))
            wait_until(trial.is_united)
    stop.set()
    writer.join()
    wait_until(trial.is_united)
    time.sleep(ALLOWANCE)
    survivors = trial.workers()
    kill_group(trial.server)

    assert len(trial.acknowledged) > 50
    assert {f"unique/{number}" for number in trial.acknowledged} <= node.get_prefix().keys()
    assert int(node.get("latest")) >= max(trial.acknowledged)
    trial.check_starts()
    deliveries = trial.check_messages(survivors)
    assert deliveries > 500
    starts = sum(len(trial.of(pid, "started")) for pid in trial.events)
    gaps = sum(len(trial.of(pid, "gap")) for pid in trial.events)
    print(f"{server}: {len(trial.acknowledged)} writes, {deliveries} deliveries, {gaps} gaps, {starts} starts")
