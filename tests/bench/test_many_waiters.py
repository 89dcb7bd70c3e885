"""Thousands of waiters of one client get a lock in the order of their claims (P7)."""

import asyncio

import pytest

from .conftest import Program

SESSION_TIMEOUT_S = 300.0
"""Long enough for a stalled machine: a client that loses its session would lose its positions in the queue."""

pytestmark = [pytest.mark.deep, pytest.mark.timeout(900)]


def test_500_threads_get_one_lock_in_order(program: Program) -> None:
    many = program("many_waiters")
    with many.run_node() as endpoints:
        many.measure_threads(endpoints, 500, contended=True, session_timeout=SESSION_TIMEOUT_S)


def test_5000_tasks_get_one_lock_in_order(program: Program) -> None:
    many = program("many_waiters")
    with many.run_node() as endpoints:
        asyncio.run(many.measure_tasks(endpoints, 5_000, contended=True, session_timeout=SESSION_TIMEOUT_S))
