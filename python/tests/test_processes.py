"""Forks, signals and the interpreter's exit."""

import os
import shutil
import signal
from pathlib import Path

import pytest
from harness import KEY, OTHER_KEY, PATIENCE, free_port, run_script, wait_until

from tidings import Gap, Message


def test_forked_child_starts_its_own_node_with_a_gap():
    output, _ = run_script("""
        node = tidings.Node("shop")
        stream = node.subscribe("news")
        limit = node.rate_limit("api", 100)
        node.set("color", "red")
        if os.fork() == 0:
            print(node.get("color"), len(node.members()), type(stream.get()).__name__, limit.acquire())
            node.publish("news", "from the child")
            raise SystemExit
        assert os.wait()[1] == 0
        print(stream.get().value, node.get("color"))
    """)
    assert output == "b'red' 2 Gap True\nb'from the child' b'red'\n"


def test_child_of_a_parent_without_a_node_gets_a_gap():
    output, _ = run_script("""
        node = tidings.Node("shop")
        inherited = node.subscribe("news")
        if os.fork() == 0:
            own = node.subscribe("news")
            node.publish("news", "x")
            print(type(inherited.get()).__name__, type(own.get()).__name__)
            raise SystemExit
        assert os.wait()[1] == 0
    """)
    assert output == "Gap Message\n"


@pytest.mark.parametrize("prelude", ["", "import gevent.monkey; gevent.monkey.patch_all()"])
def test_readers_outlive_a_shortage_of_descriptors(prelude):
    output, log = run_script(f"""
        {prelude}
        import contextlib, queue, resource

        node = tidings.Node("shop").start()
        values = queue.Queue()
        node.subscribe("news", lambda message: values.put(message.value))
        stream = node.subscribe("news")
        loop = asyncio.new_event_loop()
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
        for value in "abc":
            with contextlib.suppress(TimeoutError):
                stream.get(0.05)
            with contextlib.suppress(TimeoutError):
                loop.run_until_complete(stream.get_async(0.05))
            node.publish("news", value)
            print(values.get(timeout=30), stream.get(30).value)
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
    """)
    assert output == "b'a' b'a'\nb'b' b'b'\nb'c' b'c'\n"
    assert "Traceback" not in log


def test_waits_end_under_freezegun(node):
    node.set("color", "red")
    output, _ = run_script("""
        import freezegun

        with freezegun.freeze_time("2020-01-01"):
            node = tidings.Node("shop")
            print(node.get("color"))
            try:
                node.subscribe("news").get(0.1)
            except TimeoutError:
                print("timed out")
    """)
    assert output == "b'red'\ntimed out\n"


def test_counts_of_a_slot_without_a_process_survive(new_node):
    nodes = [new_node().start() for _ in range(3)]
    for node in nodes:
        node.counters.increment("hits", 3600)
    for node in nodes:
        node.close()
    assert new_node().counters.get("hits").value == 3


def test_process_that_never_counts_keeps_the_counts_of_a_host_that_goes(new_node):
    port = free_port()
    settings = {"seeds": [f"127.0.0.1:{port}"], "key": KEY}
    idle = new_node(data_dir="idle", listen=f"127.0.0.2:{port}", **settings)
    with new_node(data_dir="old", listen=f"127.0.0.1:{port}", **settings) as old:
        old.counters.increment("hits", 3600, 3)
        idle.start()
    # A node of the same name, without the saved pages, replaces the old state at its peers.
    shutil.rmtree("old/shop/slot-0")
    successor = new_node(data_dir="old", listen=f"127.0.0.1:{port}", **settings).start()
    wait_until(lambda: successor.name in idle.members())
    assert idle.counters.get("hits").value == 3


def test_idle_host_gives_other_hosts_the_counts_of_its_vacant_slots(new_node):
    nodes = [new_node(key=KEY).start() for _ in range(3)]
    for node in nodes:
        node.counters.increment("hits", 3600)
    for node in nodes:
        node.close()
    port = free_port()
    new_node(listen=f"127.0.0.1:{port}", key=KEY).start()
    other_host = new_node(data_dir="other", listen=f"127.0.0.2:{port}", seeds=[f"127.0.0.1:{port}"], key=KEY)
    wait_until(lambda: other_host.counters.get("hits").value == 3)


@pytest.mark.parametrize("prelude", ["", "import gevent.monkey; gevent.monkey.patch_all()"])
def test_children_of_a_busy_parent_exit_cleanly(prelude):
    output, log = run_script(f"""
        {prelude}
        node = tidings.Node("shop")
        node.subscribe("news", lambda message: None)
        node.set("color", "red")
        parent = os.getpid()

        def publish():
            while os.getpid() == parent:
                try:
                    node.publish("news", "x")
                except tidings.Closed:
                    break
            threading.Event().wait()

        threading.Thread(target=publish, daemon=True).start()
        for number in range(20):
            if (child := os.fork()) == 0:
                raise SystemExit(number % 4 == 0 and node.get("color") != b"red")
            assert os.waitpid(child, 0)[1] == 0
        print(tidings.Node("shop").members()[0] == node.name)
    """)
    assert output == "True\n"
    assert "Traceback" not in log


def test_child_of_a_killed_process_does_not_block_the_next_start(new_worker, node):
    worker = new_worker()
    worker.run("node.set('color', 'red')")
    worker.run("import signal; child = os.fork() or signal.pause()")
    worker.process.kill()
    worker.process.wait()
    assert node.get("color") == b"red"
    assert node.name.endswith("-1")


def test_killed_publisher_causes_a_gap(new_worker, node):
    stream = node.start().subscribe("news")
    worker = new_worker()
    name = worker.run("node.name")
    worker.run("node.publish('news', '1')")
    assert stream.get(PATIENCE) == Message(name, b"1")
    worker.kill()
    new_worker().run("node.publish('news', '2')")
    assert [stream.get(PATIENCE), stream.get(PATIENCE)] == [Gap(name, None), Message(name, b"2")]


@pytest.mark.parametrize(
    "call",
    [
        "node.subscribe('news').get()",
        "asyncio.run(node.subscribe('news').get_async())",
        "waiting.start(None)",
        "asyncio.run(waiting.start_async(None))",
    ],
)
def test_ctrl_c_ends_a_wait(call):
    port = free_port()
    output, log = run_script(f"""
        signal.signal(signal.SIGINT, signal.default_int_handler)
        node = tidings.Node("shop").start()
        waiting = tidings.Node("other", listen="127.0.0.1:{port}", seeds=["127.0.0.2:{port}"], key="{KEY}")
        try:
            threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGINT)).start()
            {call}
        except KeyboardInterrupt:
            print("interrupted", node.get("a"))
    """)
    assert output == "interrupted None\n"
    assert "Traceback" not in log


def test_exit_with_active_readers_leaves_the_cluster(node):
    node.set("color", "red")
    _, log = run_script("""
        node = tidings.Node("shop")
        node.subscribe("news", print)
        node.watch("", lambda keys: node.publish("news", "x"))
        for stream in [node.watch(), node.subscribe("news")]:
            threading.Thread(target=list, args=(stream,), daemon=True).start()
        for _ in range(500):
            node.publish("news", "x")
    """)
    assert log == ""
    # A crashed peer would still count as live here.
    assert node.members() == [node.name]


@pytest.mark.parametrize(
    ("method", "body"),
    [("fork", "publish()"), ("fork", "executor.submit(publish).result()"), ("spawn", "atexit.register(publish)")],
)
def test_multiprocessing_child_delivers_its_last_messages(node, method, body):
    stream = node.start().subscribe("news")
    Path("job.py").write_text(f"""
import atexit, concurrent.futures, tidings

node = tidings.Node("shop")
executor = concurrent.futures.ThreadPoolExecutor()

def publish():
    for letter in "abc":
        node.publish("news", letter)

def run():
    node.start()
    {body}
""")
    run_script(f"""
        import job, multiprocessing

        child = multiprocessing.get_context("{method}").Process(target=job.run)
        child.start()
        child.join()
    """)
    assert [stream.get(PATIENCE).value for _ in range(3)] == [b"a", b"b", b"c"]
    assert node.members() == [node.name]


def test_application_on_a_nearby_port_does_not_block_a_start(new_node):
    port = free_port()
    # No other test uses this address, so the second port is free too.
    new_node("blog", listen=f"127.0.0.7:{port}", key=OTHER_KEY).start()
    assert new_node("shop", listen=f"127.0.0.7:{port - 10}", key=KEY).get("color") is None


def test_close_from_a_callback_and_from_a_signal_handler():
    output, _ = run_script("""
        first, second = tidings.Node("shop").start(), tidings.Node("shop").start()
        first.subscribe("stop", lambda message: (first.close(), os.kill(os.getpid(), signal.SIGTERM)))
        signal.signal(signal.SIGTERM, lambda *_: second.close())
        stream = second.subscribe("news")
        second.publish("stop", "")
        print(list(stream))
    """)
    assert output == "[]\n"


def test_write_times_out_but_spreads(new_worker, node):
    node.set("color", "red")
    worker = new_worker()
    worker.run("node.set('color', 'green')")
    wait_until(lambda: node.get("color") == b"green")
    worker.process.send_signal(signal.SIGSTOP)
    os.waitpid(worker.process.pid, os.WUNTRACED)
    with pytest.raises(TimeoutError, match="stays in effect"):
        node.set("color", "blue", timeout=0.1)
    worker.process.send_signal(signal.SIGCONT)
    wait_until(lambda: worker.run("node.get('color')") == b"blue")
