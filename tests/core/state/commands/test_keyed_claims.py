"""An idempotency key gets one lease and keeps its place, whichever sessions ask (P6, P7)."""

from dataclasses import replace
from random import Random

import pytest

from lessor.core import limits
from lessor.core.errors import BadRequest, Malformed
from lessor.core.state.machine import StateMachine
from lessor.core.state.restore import build_initial_state
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Right
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import (
    ANY_VERSION,
    FOREVER,
    Acknowledge,
    Amend,
    Claim,
    Command,
    CreateNamespace,
    NamespaceConfig,
    Pin,
    Ping,
    PutRegister,
    Renew,
    ReportDisconnects,
    Unpin,
    Upgrade,
    Withdraw,
)
from lessor.core.wire.entries import Batch
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import GONE, HELD, WAITING, Denied, Failed, KeyUsed, NotHeld, Register, VersionMismatch
from lessor.core.wire.validation import check_operation

from ....support.idempotency import keyed, list_register_places, make_register_data
from ....support.leases import StateDriver, check_consistent
from ....support.seeds import derive_seed
from ...support.access import KEY, Service

GRACE_MS, HOUR_MS, NOW_S = limits.IDEMPOTENCY_GRACE_MS, limits.IDEMPOTENCY_RETENTION_MS, 1_800_000_000
KEPT_MS = limits.IDEMPOTENCY_NOTICE_KEPT_MS


class Keys(Service):
    """Two sessions, like two instances of `lessor web`. Every batch is checked against a restored copy."""

    wall_ms = 1000 * NOW_S

    def __init__(self, state=None):
        super().__init__(state)
        self.first, self.second = self.admin, self.session(timeout_ms=600_000)

    def batch(self, *commands):
        entry = Batch(self.term, self.elapsed_ms, tuple(map(encode, commands)), self.wall_ms)
        results = [result for _, result in self.apply(entry).responses]
        check_consistent(self.state)
        return results

    def ask(self, key, name="x", *, session=0, **terms):
        return self.execute(session or self.first, keyed(key, name, **terms))

    def wait_and_leave(self, key):
        """Do what a request does whose timeout passes."""
        self.ask(key, wait_ms=10)
        return self.ask(key).status.claim

    def block(self):
        return self.claim(self.first, "x").token

    def holding_claim(self):
        return getattr(self.holder("x"), "claim", 0)

    def record(self, place, operation, token, time=NOW_S):
        """Record a grant as `lessor web` 0.15.0 does."""
        lock = self.execute(self.first, Claim(place[0], (Resource(place[1]),), "web", b"", 0, 0, False)).token
        data = make_register_data(operation.fingerprint, token, time)
        result = self.execute(self.first, PutRegister(*place, lock, ANY_VERSION, data))
        self.release(self.first, lock)
        return result


@pytest.fixture
def keys():
    return Keys()


@pytest.mark.parametrize("mode", [Mode.WRITE, Mode.READ])
def test_a_retry_in_any_session_gets_the_first_token(keys, mode):
    token = keys.ask("k", mode=mode).status.token
    assert keys.ask("k", mode=mode, session=keys.second, wait_ms=900) == KeyUsed(token)
    keys.release(keys.second, token)
    assert (keys.ask("k", mode=mode), keys.state.held) == (KeyUsed(token), 0)


@pytest.mark.parametrize("change", [{"name": "y"}, {"ttl_ms": 900}, {"namespace": "n"}], ids=str)
@pytest.mark.parametrize("phase", ["waiting", "held", "ended"])
def test_another_request_cannot_use_the_key(keys, phase, change):
    if phase == "waiting":
        keys.block()
    status = keys.ask("k", wait_ms=900).status
    if phase == "ended":
        keys.release(keys.first, status.token)
    assert keys.ask("k", session=keys.second, **change) == KeyUsed(0)


def test_neither_a_denial_nor_a_wait_that_has_stopped_uses_up_the_key(keys):
    keys.block()
    assert isinstance(keys.ask("k"), Denied)
    keys.wait_and_leave("k")
    assert (keys.ask("k", "y").status.phase, keys.state.waiting) == (HELD, 0)


@pytest.mark.parametrize("fate", ["timeout", "cancel", "withdraw", "disconnect", "close"])
@pytest.mark.parametrize("is_granted_meanwhile", [False, True])
def test_a_retry_in_time_keeps_its_place(keys, fate, is_granted_meanwhile):
    blocker, gone = keys.block(), keys.session()
    place = keys.ask("k", session=gone, wait_ms=60_000).status.claim
    match fate:
        case "timeout":
            keys.ask("k", session=gone)
        case "cancel":
            keys.cancel(gone, place)
        case "withdraw":
            keys.execute(gone, Withdraw((keys.last_number,)))
        case "disconnect":
            keys.batch(Command(0, 0, 0, 0, ReportDisconnects((gone,))))
        case "close":
            keys.close(gone)
    keys.claim(keys.first, "x", wait_ms=FOREVER)
    if is_granted_meanwhile:
        keys.release(keys.first, blocker)
    keys.advance(GRACE_MS - 1)
    assert keys.ask("k", session=keys.second, wait_ms=60_000).status.claim == place
    keys.release(keys.first, blocker)
    keys.ask("k", session=keys.second)
    keys.advance(59_999)
    assert keys.holding_claim() == place


@pytest.mark.parametrize("fate", ["cancel", "withdraw"])
def test_a_wait_without_a_retry_ends_after_the_grace(keys, fate):
    keys.block()
    place = keys.ask("k", wait_ms=60_000).status.claim
    keys.cancel(keys.first, place) if fate == "cancel" else keys.execute(keys.first, Withdraw((keys.last_number,)))
    keys.advance(GRACE_MS)
    assert (keys.state.waiting, len(keys.state.claims.keys.table)) == (0, 0)


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize("other", ["", "retry", "renewal"])
def test_a_withdrawn_grant_lapses_unless_somebody_else_knows_it(keys, is_queued, other):
    if is_queued:
        blocker = keys.block()
        keys.ask("k", wait_ms=900)
        keys.release(keys.first, blocker)
    status, number = keys.ask("k").status, keys.last_number
    if other == "retry":
        keys.ask("k", session=keys.second)
    elif other == "renewal":
        keys.renew(keys.second, status.token, 70_000)
    keys.cancel(keys.first, status.claim)
    keys.execute(keys.first, Withdraw((number,)))
    keys.advance(GRACE_MS)
    assert keys.state.held == len(keys.state.claims.keys.table) == bool(other)


def test_a_grant_that_nobody_collects_ends_soon_and_leaves_nothing(keys):
    keys.execute(keys.first, Pin("default", ("x",), "operator"))
    keys.execute(keys.first, CreateNamespace("default", NamespaceConfig(lock_delay_ms=60_000)))
    blocker = keys.block()
    keys.ask("k", wait_ms=60_000, ttl_ms=HOUR_MS)
    keys.release(keys.first, blocker)
    keys.advance(GRACE_MS)
    assert keys.ask("k", ttl_ms=HOUR_MS).status.phase == HELD


def test_a_short_ttl_starts_when_the_grant_is_collected(keys):
    blocker = keys.block()
    keys.cancel(keys.first, keys.ask("k", wait_ms=60_000, ttl_ms=100).status.claim)
    keys.release(keys.first, blocker)
    keys.advance(1_000)
    assert keys.ask("k", ttl_ms=100).status.expires_at_ms == keys.state.clock_ms + 100
    keys.advance(100)
    assert not keys.state.held


@pytest.mark.parametrize(
    ("sign", "held_ms"),
    [("acknowledgement", 300), ("renewal", 400), *[(sign, KEPT_MS) for sign in ("poll", "stranger", "retry", "pin")]],
)
def test_a_short_lease_outlasts_a_lost_notice_unless_that_is_acknowledged(keys, sign, held_ms):
    blocker = keys.block()
    place = keys.ask("k", wait_ms=60_000, ttl_ms=300).status.claim
    keys.release(keys.first, blocker)
    (notice,) = [status for status in keys.pop_notices(keys.first) if status.claim == place]
    assert notice.expires_at_ms == keys.state.clock_ms + 300
    keys.advance(100)
    operations = {
        "renewal": Renew(notice.token, 0),
        "poll": Ping((place,)),
        "retry": keyed("k", ttl_ms=300),
        "pin": Pin("default", ("x",), "operator"),
    }
    keys.execute(keys.second if sign == "stranger" else keys.first, operations.get(sign, Acknowledge((place,))))
    keys.advance(held_ms - 101)
    keys.execute(keys.first, Unpin("default", ("x",), "operator"))
    assert keys.holding_token("x") == notice.token
    keys.advance(1)
    assert (keys.state.held, keys.ask("k", ttl_ms=300)) == (0, KeyUsed(notice.token))


def test_one_entry_prolongs_only_so_many_short_leases(keys, monkeypatch):  # P10
    blocker = keys.block()
    for number in range(30):
        keys.ask(str(number), wait_ms=60_000, ttl_ms=300, mode=Mode.READ)
    keys.release(keys.first, blocker)
    monkeypatch.setattr(limits, "ENTRY_WORK_MAX", 10)
    revision = keys.state.header.revision
    keys.advance(300)
    assert 0 < keys.state.header.revision - revision < 30


def test_more_abandoned_waits_than_fit_in_an_entry_do_not_each_keep_the_lock(keys, monkeypatch):
    blocker = keys.block()
    keys.wait_and_leave("abandoned")
    for number in range(30):
        keys.ask(str(number), session=keys.second, wait_ms=60_000)
    keys.close(keys.second)
    awaited = keys.claim(keys.first, "x", wait_ms=FOREVER).claim
    keys.release(keys.first, blocker)
    monkeypatch.setattr(limits, "ENTRY_WORK_MAX", 5)
    keys.advance(GRACE_MS)
    while keys.state.header.grant_from:
        keys.advance(0)
    assert keys.holding_claim() == awaited


def test_a_reported_grant_survives_the_requests_that_give_up(keys):
    blocker = keys.block()
    place = keys.ask("k", wait_ms=60_000).status.claim
    number = keys.last_number
    keys.release(keys.first, blocker)
    token = keys.ask("k", session=keys.second).status.token
    keys.cancel(keys.first, place)
    keys.execute(keys.first, Withdraw((number,)))
    keys.close(keys.second)
    keys.advance(59_999)
    assert keys.holding_token("x") == token


def test_abandoned_waits_do_not_each_keep_the_lock(keys):
    blocker = keys.block()
    for number in range(3):
        keys.wait_and_leave(str(number))
        keys.advance(1_000)
    awaited = keys.ask("k", wait_ms=60_000).status.claim
    keys.release(keys.first, blocker)
    keys.advance(GRACE_MS - 3_000)
    assert keys.holding_claim() == awaited


@pytest.mark.parametrize("wait_ms", [0, 60_000])
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_a_wait_behind_an_abandoned_one_keeps_its_place(keys, is_overtaken, wait_ms):
    blocker = keys.block()
    keys.wait_and_leave("abandoned")
    keys.advance(1_000)
    place = keys.wait_and_leave("k")
    for _ in range(2 * is_overtaken):
        keys.claim(keys.first, "x", wait_ms=FOREVER)
    keys.release(keys.first, blocker)
    keys.advance(GRACE_MS - 1_000)
    keys.advance(999)
    assert (keys.holding_claim() > place) == is_overtaken
    assert keys.ask("k", session=keys.second, wait_ms=wait_ms).status.claim == place
    if is_overtaken:
        keys.release(keys.first, keys.holding_token("x"))
        keys.ask("k", session=keys.second)
    keys.advance(59_999)
    assert keys.holding_claim() == place


def test_a_request_that_is_passed_over_by_mistake_learns_to_ask_again(keys):
    blocker = keys.block()
    keys.wait_and_leave("abandoned")
    place = keys.ask("k", session=keys.second, wait_ms=60_000).status.claim
    keys.batch(Command(0, 0, 0, 0, ReportDisconnects((keys.second,))))
    keys.release(keys.first, blocker)
    keys.advance(GRACE_MS)
    assert keys.ping(keys.second, place).claims[0].phase == GONE
    status = keys.ask("k", session=keys.second, wait_ms=50_000).status
    assert (status.claim, status.phase) == (place, HELD)


def test_callers_with_a_new_key_for_each_short_wait_get_the_lock(keys):
    blocker = keys.block()
    for number in range(GRACE_MS // 1_000 + 2):
        if number == 1:
            keys.release(keys.first, blocker)
        if keys.ask(str(number), wait_ms=10).status.token:
            return
        keys.ask(str(number))
        keys.advance(1_000)
    pytest.fail("each caller was behind the claims that it had abandoned")


@pytest.mark.deep
@pytest.mark.parametrize("run", range(5))
def test_callers_that_retry_in_time_keep_their_places_among_those_that_leave(keys, run):
    rng, blocker = Random(derive_seed(f"keyed callers {run}")), keys.claim(keys.first, "x").token
    callers, places = {}, {}
    for number in range(80):
        name, mode = rng.choice(["x", "x", ("x", "a"), ("x", "b")]), rng.choice([Mode.WRITE, Mode.WRITE, Mode.READ])
        request = keyed(str(number), name, mode=mode, wait_ms=rng.choice([0, 60_000]) + 10)
        places[request] = keys.execute(keys.first, request).status.claim
        keys.cancel(keys.first, places[request])
        if rng.random() < 0.5:
            callers[request] = keys.state.clock_ms
        keys.advance(rng.randrange(50))
    keys.release(keys.first, blocker)
    has_passed_over = False
    while callers:
        request = min(callers, key=callers.get)
        keys.advance(max(0, callers.pop(request) + GRACE_MS - rng.randrange(1, 500) - keys.state.clock_ms))
        has_passed_over |= bool(keys.state.claims.passed_over.claims)
        status = keys.execute(keys.first, request).status
        assert status.claim == places[request]
        if status.token:
            keys.release(keys.first, status.token)
        else:
            keys.cancel(keys.first, status.claim)
            callers[request] = keys.state.clock_ms
    keys.advance(GRACE_MS)
    assert (has_passed_over, keys.state.held, keys.state.waiting) == (True, 0, 0)


def test_waits_whose_retries_come_in_time_each_keep_their_turn(keys):
    blocker = keys.block()
    places = [keys.wait_and_leave(str(number)) for number in range(3)]
    for number, place in enumerate(places):
        keys.release(keys.first, blocker)
        keys.advance(1_000)
        status = keys.ask(str(number)).status
        assert (status.claim, status.phase) == (place, HELD)
        blocker = status.token


def test_every_waiting_request_learns_when_to_ask_again(keys):
    blocker, third = keys.block(), keys.session()
    for session in (keys.first, keys.second):
        place = keys.ask("k", session=session, wait_ms=60_000).status.claim
    assert [keys.ping(session, place).claims[0].phase for session in (keys.first, third)] == [WAITING, GONE]
    keys.pop_notices(keys.first)
    keys.cancel(keys.second, place)
    assert [status.claim for status in keys.pop_notices(keys.first)] == [place]
    assert keys.ping(keys.first, place).claims[0].phase == GONE, "in case that notice is lost"
    keys.ask("k", wait_ms=60_000)
    keys.advance(30_000)
    keys.release(keys.first, blocker)
    assert [(status.claim, status.token) for status in keys.pop_notices(keys.first)] == [(place, 0)]


@pytest.mark.parametrize(
    ("ttl_ms", "fate", "is_reported"),
    [
        (30_000, "", True),
        (30_001, "", False),
        (100, "", True),
        *[(30_000, fate, False) for fate in ("left", "dead", "silent")],
    ],
)
def test_a_notice_reports_only_a_lease_that_is_awaited_and_not_long(keys, ttl_ms, fate, is_reported):
    blocker = keys.block()
    place = keys.ask("k", session=keys.second, wait_ms=60_000, ttl_ms=ttl_ms).status.claim
    if fate == "left":
        keys.cancel(keys.second, place)
    elif fate == "dead":
        keys.batch(Command(0, 0, 0, 0, ReportDisconnects((keys.second,))))
    elif fate == "silent":
        keys.advance(GRACE_MS)
    keys.release(keys.first, blocker)
    assert any(status.token for status in keys.pop_notices(keys.second)) == is_reported
    keys.advance(GRACE_MS)
    assert (keys.state.held, isinstance(keys.ask("k", ttl_ms=ttl_ms), KeyUsed)) == (is_reported, is_reported)


def test_an_amendment_cannot_take_away_the_only_deadline(keys):
    keys.block()
    assert keys.execute(keys.first, Amend(keys.ask("k", wait_ms=900).status.claim, wait_ms=FOREVER)) == NotHeld()


# --- retention -------------------------------------------------------------------------------------------------------


def test_a_key_is_kept_for_an_hour_from_its_grant_and_while_it_is_held(keys):
    held, ended = (keys.ask(name, name, ttl_ms=2 * HOUR_MS).status.token for name in "xy")
    keys.advance(500_000)
    keys.release(keys.first, ended)
    keys.advance(HOUR_MS - 500_001)
    keys.first = keys.session(timeout_ms=600_000)
    assert keys.ask("y", "y", ttl_ms=2 * HOUR_MS) == KeyUsed(ended)
    keys.advance(1)
    assert keys.ask("y", "y", ttl_ms=2 * HOUR_MS).status.token > ended
    assert keys.ask("x", "x", ttl_ms=2 * HOUR_MS) == KeyUsed(held)


def test_a_full_table_forgets_only_the_oldest_ended_keys(keys, monkeypatch):  # P10
    monkeypatch.setattr(limits, "IDEMPOTENCY_KEYS_MAX", 3)
    held = keys.ask("held", "y").status.token
    for number in range(5):
        keys.release(keys.first, keys.ask(str(number)).status.token)
    keys.advance(1)
    assert [record.token for record in keys.state.claims.keys.table.records()] == [0, held + 4, held + 5]


def test_keys_count_in_a_byte_quota_but_a_retry_needs_no_room(keys):
    keys.execute(keys.admin, Allow("ann", KEY, (), bytes_max=3_000))
    tokens = []
    while not isinstance(result := keys.execute_as("ann", keyed(str(len(tokens)), ("a", "b"), namespace="n")), Failed):
        tokens.append(result.status.token)
        keys.release(keys.admin, tokens[-1])
    assert (result.details[0].kind, len(tokens) > 3) == ("bytes_of_key", True)
    assert keys.execute_as("ann", keyed("0", ("a", "b"), namespace="n")) == KeyUsed(tokens[0])


def test_a_backup_keeps_the_keys_that_have_got_a_lease(keys):
    token = keys.ask("held").status.token
    keys.ask("waiting", wait_ms=900)
    restored = StateDriver(build_initial_state(keys.state, 5, 10**12, 0))
    restored.lead()
    session = restored.session()
    assert restored.execute(session, keyed("held")) == KeyUsed(token)
    assert restored.execute(session, keyed("waiting", "y")).status.phase == HELD
    assert keys.ask("held") == KeyUsed(token), "the old state is unchanged"
    check_consistent(restored.state)


@pytest.mark.parametrize("change", [{"claim": 99}, {"claim": 0}, {"claim": 1}, {"token": 1}], ids=str)
def test_an_inconsistent_key_is_not_loaded(keys, change):  # P11
    keys.ask("held")
    keys.ask("waiting", wait_ms=900)
    *rows, (first, second) = [table.records() for table in keys.state.tables.values()]
    with pytest.raises(Malformed):
        StateMachine.from_records(keys.state.header, *rows, [first, replace(second, **change)])


@pytest.mark.parametrize(
    "change",
    [{"detached": False}, {"wait_ms": FOREVER}, {"chain": 1}, {"resources": (Resource(("x",), Mode.OBSERVE),)}],
    ids=str,
)
def test_only_a_plain_detached_claim_can_have_a_key(change):
    with pytest.raises(BadRequest, match="idempotency key"):
        check_operation(replace(keyed("k"), claim=replace(keyed("k").claim, **change)))


# --- rights ----------------------------------------------------------------------------------------------------------


def test_clients_that_cannot_see_each_other_may_choose_the_same_key(keys):
    keys.allow("ben", Right.HOLD, "m")
    requests = {"ann": keyed("1", ("a", "b"), namespace="n"), "ben": keyed("1", ("a", "b"), namespace="m")}
    tokens = [keys.execute_as(name, request).status.token for name, request in requests.items()]
    assert [keys.execute_as(name, request) for name, request in requests.items()] == list(map(KeyUsed, tokens))


def test_another_access_key_with_the_same_rights_recognizes_a_retry(keys):
    keys.allow("ben", Right.HOLD, "n", "a", "b")
    request = keyed("1", ("a", "b"), namespace="n")
    token = keys.execute_as("ann", request).status.token
    assert keys.execute_as("ben", request) == KeyUsed(token)


def test_a_claim_that_the_client_may_not_hold_is_neither_continued_nor_replaced(keys):
    keys.claim(keys.first, "x", namespace="n")
    theirs = keyed("k", namespace="n", wait_ms=900)
    keys.cancel(keys.first, keys.execute(keys.first, theirs).status.claim)
    own = keyed("k", ("a", "b"), namespace="n")
    for request in (own, replace(own, fingerprint=theirs.fingerprint)):
        assert (keys.execute_as("ann", request), keys.state.waiting) == (KeyUsed(0), 1)


# --- the records of 0.15.0 -------------------------------------------------------------------------------------------

EACH_PLACE = pytest.mark.parametrize("place", list_register_places(keyed("k").key), ids=["shared", "own"])


@EACH_PLACE
def test_a_recorded_key_is_replayed(keys, place):
    keys.record(place, keyed("k"), 7)
    assert (keys.ask("k"), keys.ask("k", "y"), keys.state.held) == (KeyUsed(7), KeyUsed(0), 0)


@EACH_PLACE
def test_a_record_with_an_impossible_token_is_ignored(keys, place):  # P11
    keys.record(place, keyed("k"), 2**63)
    assert keys.ask("k").status.phase == HELD


@EACH_PLACE
@pytest.mark.parametrize("phase", ["waiting", "held", "ended"])
def test_a_key_in_the_table_cannot_be_recorded(keys, place, phase):
    if phase == "waiting":
        keys.block()
    status = keys.ask("k", wait_ms=900).status
    if phase == "ended":
        keys.release(keys.first, status.token)
    assert isinstance(keys.record(place, keyed("k"), 7), VersionMismatch)
    other = list_register_places(keyed("other").key)[place[0] == "default"]
    assert isinstance(keys.record(other, keyed("other"), 7), Register)


@pytest.mark.parametrize("time", [NOW_S, NOW_S + 10 * 3_600])
@EACH_PLACE
def test_a_record_is_erased_once_it_is_old_and_its_lease_has_ended(keys, place, time):
    token = keys.block()
    keys.record(place, keyed("k"), token, time)
    keys.wall_ms += 2 * HOUR_MS
    assert keys.ask("k") == KeyUsed(token)
    keys.release(keys.first, token)
    keys.wall_ms += 2 * HOUR_MS
    keys.advance(1)
    assert [record for record in keys.state.registers.table.records() if record.namespace == place[0]] == []


def test_records_are_left_to_their_servers_until_the_upgrade():
    old = StateDriver(version=versions.IDEMPOTENCY_KEYS - 1)
    old.first = old.session()
    for key in "kl":
        Keys.record(old, list_register_places(keyed(key).key)[0], keyed(key), 99)
    old.advance(1)
    assert len(old.state.registers.table) == 2
    new = StateDriver(StateMachine.restore(old.state.snapshot()))
    new.batch(Command(0, 0, 0, 0, Upgrade(versions.IDEMPOTENCY_KEYS, 77)))
    new.advance(1)
    assert not len(new.state.registers.table)
