"""Threads of one client that each acquire and release a lease in a tight loop. A *pair* is one round of that loop."""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import contextmanager

import lessor

TIMEOUT_S = 60
POLL_INTERVAL_S = 0.01


class Workers:
    """The running threads. Waiting for them raises the error of any that has failed."""

    def __init__(self, client: lessor.Client, pool: ThreadPoolExecutor, count: int) -> None:
        self.client = client
        self._pairs = [0] * count
        self._stopping = threading.Event()
        self._futures = [pool.submit(self._work, number) for number in range(count)]

    @property
    def pairs(self) -> int:
        """How many pairs have been completed."""
        return sum(self._pairs)

    def wait_for_each(self) -> None:
        """Wait until every worker has completed the pair that it is working on."""
        before = self._pairs.copy()
        self._wait_until(lambda: all(now > then for now, then in zip(self._pairs, before, strict=True)))

    def run_for(self, seconds: float) -> None:
        """Wait for `seconds`, or longer if the machine stalls, so that the interval contains a whole pair."""
        before = self._pairs.copy()
        time.sleep(seconds)
        if self._futures:
            self._wait_until(lambda: any(now > then + 1 for now, then in zip(self._pairs, before, strict=True)))

    def stop(self) -> None:
        """Stop the threads, and raise the error of any that has failed."""
        self._stopping.set()
        for future in self._futures:
            future.result()

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            if time.monotonic() >= deadline:
                raise TimeoutError(f"the workers have made no progress for {TIMEOUT_S} s")
            for future in wait(self._futures, POLL_INTERVAL_S, FIRST_COMPLETED).done:
                future.result()

    def _work(self, number: int) -> None:
        while not self._stopping.is_set():
            self.client.acquire(f"name {number}", ttl=TIMEOUT_S).release()
            self._pairs[number] += 1


@contextmanager
def run_workers(endpoints: str, count: int) -> Iterator[Workers]:
    """Run workers during the block, which begins once each has completed a pair.

    The first pair also has to find the leader and open a session, so it must not be measured.
    """
    with lessor.connect(endpoints, request_timeout=TIMEOUT_S) as client, ThreadPoolExecutor(count or 1) as pool:
        workers = Workers(client, pool, count)
        try:
            workers.wait_for_each()
            yield workers
        finally:
            workers.stop()
