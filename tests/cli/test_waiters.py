"""What commands and errors say about crashed holders, absent waiters and the waiters of pools."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

import lessor
from lessor.client.sansio.causes import describe_blockers
from lessor.core.wire.inspection import ListBlockers

from ..support.crashed import crash_while_holding_and_waiting
from ..support.waiting import until
from .commands import Run, run_process

pytestmark = pytest.mark.shared_node


@pytest.mark.slow
def test_show_tells_a_crashed_holder_from_a_detached_lease(client: lessor.Client, run: Run, service: str) -> None:
    def show(*arguments):
        return run("show", "--endpoints", service, *arguments)

    crash_while_holding_and_waiting(client, service, session_timeout=600)
    assert "any 2 of 2 names" in (text := show("crashed").out)
    assert (text.count("unresponsive for"), "passed over" in text, "also needs" in text) == (2, True, False)
    assert "session:     none: detached\n" in show("deliberate").out
    assert "unresponsive clients have 2 of these" in run("ls", "--endpoints", service).err
    for row in run("ls", "--endpoints", service, "--json").json["leases"]:
        assert [(one["passed_over"], one["any_of"]) for one in row["waiting"]] == [(True, {"count": 2, "size": 2})]


@pytest.mark.slow
def test_a_nested_lock_does_not_wait_behind_a_waiter_that_could_return(client: lessor.Client, service: str) -> None:
    crash_while_holding_and_waiting(client, service, session_timeout=600)
    client.release(client.describe("deliberate")[0].token)
    with client.lock("deliberate"), pytest.raises(lessor.LockMisused, match="is ahead"):
        client.lock("crashed").acquire()


def test_show_says_why_a_name_of_a_pool_is_idle(run: Run, service: str) -> None:
    with ThreadPoolExecutor() as executor, lessor.connect(service) as client, client.lock("gpu0"):
        executor.submit(client.lock_any(["gpu0", "gpu1"], count=2).acquire)
        until(client.waiting, "the pool is awaited")
        assert "which needs 2 names at once" in (text := run("show", "--endpoints", service, "gpu1").out)
        assert "could also use 'gpu0', which" in text
        executor.submit(client.acquire, "gpu1")
        until(lambda: len(client.waiting()) == 2, "the idle name is awaited")
        blockers = client._execute(ListBlockers(client.describe("gpu1")[-1].claim))
        cause = describe_blockers(blockers, blockers.claim, ()).text
        assert re.match(r"'gpu1' is kept for .*, and 'gpu0' is held", cause)


@pytest.mark.slow
@pytest.mark.parametrize(("words", "hint"), [("--any a,b", "only one name"), ("a b --count 2", "add --any")])
def test_a_misspelled_pool_gets_a_hint(service: str, words: str, hint: str) -> None:
    assert hint in run_process("lock", "--endpoints", service, *words.split(), "--", "true").err


@pytest.mark.deep
def test_show_says_that_a_crashed_holders_session_has_timed_out(client: lessor.Client, run: Run, service: str) -> None:
    crash_while_holding_and_waiting(client, service, session_timeout=3)
    until(lambda: client.describe("crashed")[0].orphaned, "the session times out")
    assert "session:     timed out; unresponsive for" in run("show", "--endpoints", service, "crashed").out
    assert run("show", "--endpoints", service, "deliberate", "--json").json["orphaned"] is False
