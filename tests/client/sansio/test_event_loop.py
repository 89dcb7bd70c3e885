"""What a client keeps alive while the event loop of its callers is blocked or has stopped (decision 18)."""

import pytest

from lessor.client.errors import AcquireTimeout
from lessor.client.sansio.endings import MarkingEnding
from lessor.client.sansio.event_loop import LATE_MS, LoopState, classify_loop
from lessor.client.sansio.extensions.standing_claim import RETRY_MS_MIN, StandingClaim
from lessor.client.shared.marks.success_mark import SuccessMark
from lessor.client.states import LeaseState, Loss
from lessor.core.wire.commands import FOREVER, Claim, Release
from lessor.core.wire.resources import Resource

from ...support.fake_service import World
from ...support.marks import mark
from ..fake_clients import finished

ON_TIME, LATE, STOPPED = LoopState.ON_TIME, LoopState.LATE, LoopState.STOPPED
TTL_MS, SESSION_MS, NO_TTL = 3_000, 6_000, 0
LONG_MS = 5 * SESSION_MS
TRANSIT_MS = 100
"""Enough for a merged ping, and its response."""

any_stall = pytest.mark.parametrize("state", [LATE, STOPPED])
any_ttl = pytest.mark.parametrize("ttl_ms", [TTL_MS, NO_TTL], ids=["TTL", "no TTL"])


@pytest.fixture
def world():
    return World()


@pytest.fixture
def client(world):
    return world.client(session_timeout_ms=SESSION_MS)


def set_loop(client, state):
    client.begin(lambda _: client.protocol.handle_loop_state(state))


def hold(client, name="x", ttl_ms=TTL_MS, *, has_work=False, **terms):
    lease = finished(client.world, client.acquire(name, ttl_ms, **terms)).lease
    lease.set_in_use(has_work)
    return lease


def is_granted(world, lease):
    return world.service.state.claims.find_grant(lease.token) is not None


def assert_kept(client, lease):
    client.world.run(LONG_MS)
    assert is_granted(client.world, lease)
    assert lease.state is LeaseState.HELD


def assert_expires(client, lease):
    client.world.run((lease.ttl_ms or SESSION_MS) + TRANSIT_MS)
    assert not is_granted(client.world, lease)
    assert lease.state is LeaseState.LOST


# --- the state of a loop ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("is_running", "probe_age_ms", "answer_age_ms", "state"),
    [
        pytest.param(True, None, 0, ON_TIME, id="just answered"),
        pytest.param(True, None, 60_000, ON_TIME, id="not probed for long"),
        pytest.param(True, LATE_MS, 60_000, ON_TIME, id="the last moment to answer"),
        pytest.param(True, LATE_MS + 1, 60_000, LATE, id="no answer"),
        pytest.param(True, LATE_MS + 1, LATE_MS + 1, LATE, id="no answer to the next probe"),
        pytest.param(False, None, LATE_MS, ON_TIME, id="between two bursts"),
        pytest.param(False, 0, LATE_MS, ON_TIME, id="probed between two bursts"),
        pytest.param(False, None, LATE_MS + 1, STOPPED, id="stopped before a probe"),
        pytest.param(False, 0, 60_000, STOPPED, id="stopped and just probed"),
        pytest.param(False, 60_000, 60_000, STOPPED, id="stopped for long"),
    ],
)
@pytest.mark.parametrize("now_ms", [LATE_MS + 1, 1_000_000])  # a probe at time 0 is still a probe
def test_a_loop_is_classified_by_its_answers(now_ms, is_running, probe_age_ms, answer_age_ms, state):
    probed_ms = None if probe_age_ms is None else now_ms - probe_age_ms
    assert (
        classify_loop(now_ms, is_running=is_running, probed_ms=probed_ms, answered_ms=now_ms - answer_age_ms) is state
    )


def test_a_client_without_a_loop_is_on_time(client):
    assert client.protocol.loop_state is ON_TIME


# --- leases ----------------------------------------------------------------------------------------------------------


@any_ttl
@pytest.mark.parametrize(
    ("state", "has_work", "check"),
    [
        (ON_TIME, True, assert_kept),
        (ON_TIME, False, assert_kept),
        (LATE, True, assert_kept),
        (LATE, False, assert_expires),
        (STOPPED, True, assert_expires),
        (STOPPED, False, assert_expires),
    ],
)
def test_a_lease_is_kept_only_for_work_that_can_run(client, ttl_ms, state, has_work, check):
    lease = hold(client, ttl_ms=ttl_ms, has_work=has_work)
    set_loop(client, state)
    check(client, lease)


@any_ttl
@pytest.mark.parametrize("idle_ttl_ms", [TTL_MS, NO_TTL], ids=["idle with a TTL", "idle without a TTL"])
def test_work_keeps_another_lease_only_if_both_depend_on_the_session(client, ttl_ms, idle_ttl_ms):
    working, idle = hold(client, "working", ttl_ms, has_work=True), hold(client, "idle", idle_ttl_ms)
    set_loop(client, LATE)
    (assert_kept if ttl_ms == idle_ttl_ms == NO_TTL else assert_expires)(client, idle)
    assert_kept(client, working)


def test_work_keeps_a_lease_whose_renewals_are_too_rare_to_keep_the_session(world, client):
    lease = hold(client, ttl_ms=4 * SESSION_MS, has_work=True)
    set_loop(client, LATE)
    assert_kept(client, lease)
    assert "session_expired" in world.service.kinds


@any_ttl
def test_a_late_loop_loses_a_lease_once_its_work_has_ended(world, client, ttl_ms):
    lease = hold(client, ttl_ms=ttl_ms, has_work=True)
    set_loop(client, LATE)
    assert_kept(client, lease)
    lease.set_in_use(False)
    assert_expires(client, lease)


@any_ttl
def test_a_late_loop_keeps_a_lease_whose_work_begins_after_a_missed_renewal(world, client, ttl_ms):
    lease = hold(client, ttl_ms=ttl_ms)
    set_loop(client, LATE)
    world.run((ttl_ms or SESSION_MS) // 2)
    lease.set_in_use(True)
    assert_kept(client, lease)


def test_a_late_loop_does_not_renew_a_lease_that_its_holder_renews(client):
    lease = hold(client, has_work=True, auto_renew=False)
    set_loop(client, LATE)
    assert_expires(client, lease)


def test_a_late_loop_is_still_limited_by_max_hold(world, client):
    lease = hold(client, has_work=True, max_hold_ms=3 * TTL_MS)
    set_loop(client, LATE)
    world.run(3 * TTL_MS - TRANSIT_MS)
    assert client.holds(lease)
    world.run(2 * TRANSIT_MS)
    assert (lease.loss, is_granted(world, lease)) == (Loss.MAX_HOLD, False)


def test_a_late_loop_keeps_a_lease_only_while_its_work_makes_progress(world, client):
    lease = hold(client, has_work=True, progress_ms=TTL_MS)
    set_loop(client, LATE)
    for _ in range(10):
        world.run(TTL_MS // 2)
        client.begin(lambda _: client.protocol.record_progress(lease))
    world.run(TTL_MS)
    assert client.holds(lease)
    assert_expires(client, lease)
    assert lease.loss is Loss.NO_PROGRESS


@any_ttl
@any_stall
def test_a_lease_is_kept_for_as_long_as_its_mark_is_owed(client, ttl_ms, state):
    lease = hold(client, ttl_ms=ttl_ms)
    lease.ending = MarkingEnding()
    client.protocol.unset_marks.add(lease)
    set_loop(client, state)
    assert_kept(client, lease)
    client.protocol.unset_marks.discard(lease)
    assert_expires(client, lease)


@any_stall
def test_a_mark_is_set_without_the_loop(world, client, state):
    lease = hold(client, has_work=True)
    set_loop(client, state)
    success = SuccessMark(lease, mark("x", "period"))
    world.finish(client.begin(lambda done: success.start(client.protocol, on_done=lambda: done(None))))
    assert "marked" in world.service.kinds


def test_a_local_node_is_told_when_the_loop_stops_and_resumes(client):
    reports = []
    client.protocol.report_keeping(lambda lease: reports.append(lease.is_worth_keeping))
    hold(client, has_work=True)
    reports.clear()
    for state in (LATE, STOPPED, STOPPED, LATE, ON_TIME):
        set_loop(client, state)
    assert reports == [False, True]


# --- a loop that resumes ---------------------------------------------------------------------------------------------


@any_ttl
@pytest.mark.parametrize(
    ("before", "after", "has_work"), [(LATE, ON_TIME, False), (STOPPED, ON_TIME, False), (STOPPED, LATE, True)]
)
def test_a_loop_that_resumes_just_before_the_deadline_keeps_its_lease(world, client, ttl_ms, before, after, has_work):
    lease = hold(client, ttl_ms=ttl_ms, has_work=has_work)
    world.run(SESSION_MS)
    set_loop(client, before)
    world.run(client.protocol.safe_until_ms(lease) - client.now_ms - TRANSIT_MS)
    assert lease.state is LeaseState.JEOPARDY
    set_loop(client, after)
    assert_kept(client, lease)


@any_ttl
def test_a_stopped_loop_is_polled_while_a_lease_is_in_jeopardy(world, client, ttl_ms):
    lease = hold(client, ttl_ms=ttl_ms, has_work=True)
    set_loop(client, STOPPED)
    world.until(lambda: lease.state is LeaseState.JEOPARDY)
    while not lease.has_ended:
        assert client.protocol.wake_at_ms() <= client.now_ms + LATE_MS
        world.run(LATE_MS)


@any_stall
def test_a_stall_between_two_renewals_causes_no_traffic(world, client, state):
    hold(client)
    world.run(TRANSIT_MS)
    packets = client.packets
    for each in (state, ON_TIME):
        set_loop(client, each)
        world.run(TRANSIT_MS)
    assert client.packets == packets


@any_ttl
@any_stall
def test_a_client_with_nothing_left_to_keep_falls_silent_until_its_loop_resumes(world, client, ttl_ms, state):
    lost = hold(client, ttl_ms=ttl_ms)
    set_loop(client, state)
    world.run(LONG_MS)
    packets = client.packets
    world.run(LONG_MS)
    assert (client.packets, world.service.state.sessions) == (packets, 0)
    set_loop(client, ON_TIME)
    assert_kept(client, hold(client, ttl_ms=ttl_ms))
    assert lost.state is LeaseState.LOST


# --- waiting claims --------------------------------------------------------------------------------------------------


def wait_behind_a_holder(client, ttl_ms=TTL_MS):
    """Return an acquire that is queued, and a function that releases the lease ahead of it."""
    holder = client.world.client()
    lease, waiting = hold(holder, "taken"), client.acquire("taken", ttl_ms)
    client.world.run(TRANSIT_MS)
    return waiting, lambda: holder.release(lease)


@pytest.mark.parametrize("state", [ON_TIME, LATE])
def test_a_claim_keeps_its_place_while_the_session_is_kept(world, client, state):
    hold(client, ttl_ms=NO_TTL, has_work=state is LATE)
    waiting, _ = wait_behind_a_holder(client)
    (claim,) = world.claims(waiting.tag)
    set_loop(client, state)
    world.run(LONG_MS)
    assert world.claims(waiting.tag) == [claim]


@any_stall
def test_a_claim_leaves_its_queue_with_the_session_and_returns_with_the_loop(world, client, state):
    waiting, release = wait_behind_a_holder(client)
    set_loop(client, state)
    world.run(SESSION_MS + TRANSIT_MS)
    assert world.claims(waiting.tag) == []
    release()
    world.run(LONG_MS)
    assert not waiting.done
    set_loop(client, ON_TIME)
    world.finish(waiting, within_ms=2 * TRANSIT_MS)
    assert_kept(client, waiting.lease)


@pytest.mark.parametrize("work_ttl_ms", [TTL_MS, 4 * SESSION_MS], ids=["same session", "new sessions"])
def test_the_renewals_for_a_late_loop_do_not_keep_its_claims_queued(world, client, work_ttl_ms):
    hold(client, ttl_ms=work_ttl_ms, has_work=True)
    waiting, release = wait_behind_a_holder(client)
    timed = client.acquire("taken", TTL_MS, LONG_MS)
    set_loop(client, LATE)
    world.run(4 * SESSION_MS // 3 + TRANSIT_MS)
    assert world.claims(waiting.tag) == world.claims(timed.tag) == []
    world.finish(timed, within_ms=LONG_MS)
    assert isinstance(timed.value, AcquireTimeout)
    release()
    world.run(LONG_MS)
    assert not waiting.done
    set_loop(client, ON_TIME)
    world.finish(waiting, within_ms=2 * TRANSIT_MS)
    assert_kept(client, waiting.lease)


@any_ttl
@any_stall
def test_a_grant_that_no_task_receives_expires(world, client, ttl_ms, state):
    waiting, release = wait_behind_a_holder(client, ttl_ms)
    set_loop(client, state)
    release()
    assert_expires(client, finished(world, waiting).lease)


@any_ttl
@pytest.mark.parametrize(("state", "check"), [(STOPPED, assert_expires), (LATE, assert_kept)])
def test_work_under_a_lease_that_was_granted_while_stopped_counts_once_the_loop_runs(client, ttl_ms, state, check):
    set_loop(client, STOPPED)
    lease = hold(client, ttl_ms=ttl_ms, has_work=True)
    set_loop(client, state)
    check(client, lease)


# --- standing claims -------------------------------------------------------------------------------------------------


def start_standing_claim(client, *, has_work):
    """With work, it is an announcement of the caller's. Without, it is like the membership of a spread."""
    standing = StandingClaim(
        client.protocol,
        Claim("default", (Resource(("role",)),), "me", b"", TTL_MS, FOREVER, False),
        subscribe=lambda lease, hook: setattr(lease, "on_change", hook),
        on_change=lambda _: None,
        on_error=lambda error: pytest.fail(str(error)),
    )
    lease = hold(client, "role") if has_work else None
    client.begin(lambda _: standing.start(lease))
    client.world.until(lambda: standing.is_held)
    return standing


@pytest.mark.parametrize(("state", "has_work"), [(LATE, False), (STOPPED, False), (STOPPED, True)])
def test_a_standing_claim_is_made_again_only_when_the_loop_resumes(world, client, state, has_work):
    standing = start_standing_claim(client, has_work=has_work)
    set_loop(client, state)
    assert_expires(client, standing.lease)
    world.run(LONG_MS)
    assert world.service.kinds.count("granted") == 1
    set_loop(client, ON_TIME)
    world.until(lambda: standing.is_held, within_ms=RETRY_MS_MIN + TRANSIT_MS)


def test_a_late_loop_keeps_the_standing_claim_of_its_work_but_does_not_take_it_back(world, client):
    standing = start_standing_claim(client, has_work=True)
    set_loop(client, LATE)
    assert_kept(client, standing.lease)
    world.broken.add(standing.lease.token)
    world.finish(world.client().call(Release(standing.lease.token)))
    world.run(LONG_MS)
    assert (standing.is_held, world.claims()) == (False, [])
