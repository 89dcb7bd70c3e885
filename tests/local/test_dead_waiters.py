"""The node notices when a connection to its Unix socket closes."""

from ..support.dead_waiters import check_killed_waiter_is_passed_over


def test_a_killed_waiter_whose_session_outlives_it_is_passed_over(endpoint):  # P7
    check_killed_waiter_is_passed_over(endpoint)
