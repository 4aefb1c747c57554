"""A shared rate limit with its default burst, among real processes."""

import random
import time

import pytest

WORKER_COUNT = 8
LIMIT = 10


def test_default_burst_holds_four_requests_and_returns_when_no_burst_is_given(node):
    assert [node.rate_limit("slow", 0.001).acquire() for _ in range(5)] == [True] * 4 + [False]
    node.rate_limit("reset", 0.001, burst=0)
    assert sum(node.rate_limit("reset", 0.001).acquire() for _ in range(5)) == 4


def test_worker_that_starts_in_its_first_request_has_earned_it(node, new_worker):
    assert node.rate_limit("partner", 2).acquire()
    worker = new_worker()
    worker.run("import time; time.sleep(1)")
    assert worker.run("node.rate_limit('partner', 2).acquire()")


@pytest.mark.slow
def test_eight_workers_admit_light_traffic_and_bound_an_overload(new_worker):
    workers = [new_worker() for _ in range(WORKER_COUNT)]
    for worker in workers:
        worker.run(f"limit = node.rate_limit('partner', {LIMIT})")
    generator = random.Random(1)

    def offer(per_second, count):
        admitted = 0
        for _ in range(count):
            time.sleep(generator.expovariate(per_second))
            admitted += generator.choice(workers).run("limit.acquire()")
        return admitted

    rejected = 400 - offer(3, 400)
    started_at = time.monotonic()
    admitted = offer(10 * LIMIT, 2000)
    allowance = LIMIT * (time.monotonic() - started_at)
    print(f"rejected {rejected} of 400, and then admitted {admitted} where the limit allows {allowance:.0f}")
    assert rejected <= 0.02 * 400
    assert 0.9 * allowance <= admitted <= allowance + (4 + 1) * WORKER_COUNT
