"""bench/workers.py lets no measurement end without a pair, however long the service stalls."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from bench.workers import Workers


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(1) as executor:
        yield executor


def test_an_interval_outlasts_a_stall(pool: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch) -> None:
    time_is_up = threading.Event()
    monkeypatch.setattr("bench.workers.time", Mock(sleep=lambda _: time_is_up.set(), monotonic=lambda: 0))
    workers = Workers(Mock(acquire=lambda *_, **__: time_is_up.wait() and Mock()), pool, 1)
    try:
        workers.run_for(0.5)
        assert workers.pairs >= 2, "the first had begun before the interval"
    finally:
        workers.stop()


def test_the_error_of_a_worker_ends_the_wait(pool: ThreadPoolExecutor) -> None:
    workers = Workers(Mock(acquire=Mock(side_effect=ConnectionError)), pool, 1)
    with pytest.raises(ConnectionError):
        workers.wait_for_each()
