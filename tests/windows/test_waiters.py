"""ZeroMQ's events and messages must name a connection by the same handle."""

import lessor

from ..support.dead_waiters import check_killed_waiter_is_passed_over


def test_a_killed_waiter_is_passed_over():
    with lessor.embedded() as node:
        check_killed_waiter_is_passed_over(node.endpoints)
