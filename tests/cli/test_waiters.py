"""How `lessor show` and `ls` describe crashed holders, absent waiters and the waiters of pools."""

import pytest

import lessor

from ..support.crashed import crash_while_holding_and_waiting
from ..support.waiting import until
from .commands import Run

pytestmark = pytest.mark.shared_node


def test_show_tells_a_crashed_holder_from_a_detached_lease(client: lessor.Client, run: Run, service: str) -> None:
    def show(*arguments):
        return run("show", "--endpoints", service, *arguments)

    crash_while_holding_and_waiting(client, service, session_timeout=600)
    assert "any 2 of 2 names" in (text := show("crashed").out)
    assert (text.count("unresponsive for"), "passed over" in text, "also needs" in text) == (2, True, False)
    assert "session:     none: detached\n" in show("deliberate").out
    for row in run("ls", "--endpoints", service, "--json").json["leases"]:
        assert [(one["passed_over"], one["any_of"]) for one in row["waiting"]] == [(True, {"count": 2, "size": 2})]


@pytest.mark.slow
def test_show_says_that_a_crashed_holders_session_has_timed_out(client: lessor.Client, run: Run, service: str) -> None:
    crash_while_holding_and_waiting(client, service, session_timeout=3)
    until(lambda: client.describe("crashed")[0].orphaned, "the session times out")
    assert "session:     timed out; unresponsive for" in run("show", "--endpoints", service, "crashed").out
    assert run("show", "--endpoints", service, "deliberate", "--json").json["orphaned"] is False
