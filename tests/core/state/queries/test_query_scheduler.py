"""Queries run in bounded slices, yield to commands and to each other, and are charged for their work (P10)."""

from dataclasses import replace
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.effects import ClientConnection
from lessor.core.errors import Corrupt
from lessor.core.paxos.entry_failure import EntryFailed
from lessor.core.paxos.learner import Learner
from lessor.core.state.commands.access import AccessControl
from lessor.core.state.machine import StateMachine
from lessor.core.state.queries.evaluation import Queries
from lessor.core.state.queries.scheduler import SHED, QueryScheduler, Slices
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, Right
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import Claim, Command, Describe, ListClaims, ListRecords, Release, Renew
from lessor.core.wire.entries import Batch
from lessor.core.wire.inspection import ReadActivity, ReadTimeline, Scope, Search
from lessor.core.wire.messages import Applied, Chosen, Leadership, Tick, Vote
from lessor.core.wire.requests import Busy
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import QUERY_FAILED, ClaimPage, Done, Renewed
from lessor.core.wire.traits import QUERIES

from ....support.leases import StateDriver
from ....support.operations import ALL_OPERATIONS, DESCRIBE, OPEN
from ...support.gateways import ALICE, BOB, OWN_BALLOT, GatewayHarness, request

EVERYTHING = Scope("", (), 10**9)
TIMELINE = ReadTimeline(EVERYTHING, 3)
SLICED = [
    TIMELINE,
    ReadActivity(EVERYTHING, 4),
    ListRecords("namespaces", "", 0, 5),
    Search("namespaces", "name", limit=5),
]


class Service(StateDriver):
    """A state with 200 holds that have ended, and 200 that have not, each in a namespace of its own."""

    def __init__(self) -> None:
        super().__init__(version=versions.LATEST)
        self.apply(Batch(self.term, self.elapsed_ms, (), 10**12))
        self.owner = self.session(timeout_ms=10**9)
        for number in range(200):
            self.run(Release(self.hold("default", f"ended-{number % 7}")))
            self.token = self.hold(f"tenant-{number}", "held")

    def run(self, operation: Any) -> Any:
        return self.execute(self.owner, operation, acked_below=self.last_number)

    def hold(self, namespace: str, *names: str) -> int:
        resources = tuple(Resource((name,)) for name in names)
        return self.run(Claim(namespace, resources, "h", b"", 60_000, 0, detached=False)).token


class Leader:
    """A learner that leads, with the tags of its responses in order."""

    def __init__(self, service: Service) -> None:
        self.service, self.results, self.work = service, {}, {}
        self.learner = Learner(1, (1,), service.state)
        self.step(Leadership("leader", service.term, 1))

    def step(self, message: Any) -> None:
        for send in self.learner.step(message).sends:
            if isinstance(send.message, Applied):
                assert not self.results.keys() & dict(send.message.responses).keys()
                self.results |= dict(send.message.responses)
                self.work |= dict(send.message.work)

    def apply(self, *commands: Command) -> None:
        batch = Batch(self.service.term, self.service.elapsed_ms, tuple(map(encode, commands)))
        self.step(Chosen(Vote(self.learner.applied_upto + 1, self.service.term, encode(batch))))

    def run_until(self, count: int) -> None:
        while len(self.results) < count:
            assert self.learner.wake_at_ms is not None
            self.step(Tick(self.learner.wake_at_ms))


def query(tag: int, operation: Any = TIMELINE, client: str = "flood") -> Command:
    return Command(tag, 0, tag, 0, operation, address=client)


@pytest.fixture
def small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "QUERY_WORK_PER_TURN", 20)
    monkeypatch.setattr(limits, "QUERY_WORK_PER_MS", 4)
    monkeypatch.setattr(limits, "QUERY_WAIT_MS_MAX", 10**6)


@pytest.mark.slow
@pytest.mark.parametrize("operation", SLICED, ids=lambda operation: type(operation).__name__)
def test_slicing_does_not_change_the_result(operation: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    queries = Service().state.queries
    whole = queries.evaluate(operation)
    monkeypatch.setattr(limits, "QUERY_WORK_PER_TURN", 20)
    slices = list(queries.run(operation))
    assert len(slices) > 10
    assert slices[-1][1] == whole


@pytest.mark.usefixtures("small_slices")
def test_a_renewal_overtakes_the_queries_before_it() -> None:
    leader = Leader(service := Service())
    renewal = replace(service.command(service.owner, Renew(service.token, 0)), tag=99)
    leader.apply(*map(query, range(1, 6)), renewal)
    assert [type(result) for result in leader.results.values()] == [Renewed]
    leader.run_until(6)
    assert list(leader.results) == [99, 1, 2, 3, 4, 5]
    assert list(leader.work) == [1, 2, 3, 4, 5]
    assert min(leader.work.values()) > 400, "each has scanned 400 intervals"


@pytest.mark.usefixtures("small_slices")
def test_another_clients_query_does_not_wait_for_a_flood() -> None:
    leader = Leader(Service())
    leader.apply(*map(query, range(1, 6)), query(6, Describe("default", ("x",)), "other"))
    leader.run_until(1)
    assert list(leader.results) == [6]


@pytest.mark.usefixtures("small_slices")
def test_a_hold_that_ends_between_slices_stays_in_the_timeline() -> None:
    service = Service()
    token = service.hold("default", "brief")
    slices = service.state.queries.run(ReadTimeline(Scope("default", ("brief",), 10**9), 1))
    assert next(slices)[1] is None
    service.run(Release(token))
    *_, (_, timeline) = slices
    assert [(interval.token, interval.outcome) for interval in timeline.lanes[0].intervals] == [(token, "released")]


@pytest.mark.usefixtures("small_slices")
def test_interleaved_queries_keep_their_own_rights(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PAGE_BYTES_FOR_CLIENTS", 10**6)
    service = Service()
    service.run(Allow("guest", b"g" * 32, (Grant(Right.SEE, "tenant-7", ()),)))
    leader, listing = Leader(service), ListRecords("namespaces", "", 0, 500)
    leader.apply(replace(query(1, listing, ""), key_name="guest", restricted=True), query(2, listing))
    leader.run_until(2)
    assert [record.name for record in leader.results[1].records] == ["tenant-7"]
    assert len(leader.results[2].records) == 201


@pytest.mark.usefixtures("small_slices")
def test_a_deposed_leader_drops_its_queries() -> None:
    leader = Leader(service := Service())
    leader.apply(query(1))
    leader.step(Leadership("follower", service.term, 2))
    for now_ms in range(0, 100_000, 100):
        leader.step(Tick(now_ms))
    assert leader.results == {}


def test_a_page_ends_early_if_its_claims_are_expensive_to_check(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "QUERY_SLICE_WORK_MAX", 100)
    service = Service()
    for number in range(10):
        service.hold("wide", *[f"{number}-{part}" for part in range(64)])
    cursor, found = 0, []
    while True:
        [(work, page)] = service.state.queries.run(ListClaims("", cursor, 500), lambda _, path: path == ("9-63",))
        assert work < 500
        found += page.claims
        if not (cursor := page.cursor):
            break
    assert [claim.path for claim in found] == [("9-0",)]


def slices_of(*work: int) -> Slices:
    return iter([*[(each, None) for each in work[:-1]], (work[-1], Done(changed=False))])


def test_queries_pause_for_as_long_as_they_have_run() -> None:
    scheduler = QueryScheduler([])
    assert scheduler.submit(query(1), slices_of(20 * limits.QUERY_WORK_PER_MS)) is not None
    assert scheduler.submit(query(2), slices_of(1)) is None
    assert scheduler.tick(1_000) == []
    assert scheduler.wake_at_ms == 1_020
    assert scheduler.tick(1_019) == []
    assert [tag for tag, _ in scheduler.tick(1_020)] == [2]
    assert scheduler.wake_at_ms is None


def test_a_query_that_has_waited_too_long_is_shed_unless_it_has_started(gateway: GatewayHarness) -> None:
    scheduler = QueryScheduler([])
    for tag in (1, 2):
        assert scheduler.submit(query(tag), slices_of(limits.QUERY_WORK_PER_TURN, 1)) is None
    scheduler.tick(50_000)
    assert scheduler.tick(50_001 + limits.QUERY_WAIT_MS_MAX) == [(1, Done(changed=False)), (2, SHED)]
    gateway.send_requests(request(5, operation=SCAN))
    assert gateway.apply([(gateway.last_tag(), SHED)]) == [(ALICE, Busy(5))]


def test_only_a_few_queries_are_in_progress_at_once() -> None:
    scheduler, running, most = QueryScheduler([]), set(), 0

    def slices(tag: int) -> Slices:
        running.add(tag)
        yield from [(limits.QUERY_WORK_PER_TURN, None)] * 3
        running.remove(tag)
        yield 1, Done(changed=False)

    for tag in range(50):
        scheduler.submit(query(tag, client=str(tag)), slices(tag))
    finished = []
    while (now_ms := scheduler.wake_at_ms) is not None:
        finished += scheduler.tick(now_ms)
        most = max(most, len(running))
    assert (len(finished), most) == (50, limits.QUERIES_STARTED_MAX)


# --- the gateway -----------------------------------------------------------------------------------------------------

SCAN = Describe("default", ("x",))
EMPTY = ClaimPage((), 0, 0)


@pytest.fixture
def gateway() -> GatewayHarness:
    harness = GatewayHarness()
    harness.gateway.summary = replace(harness.gateway.summary, version=versions.LATEST)
    harness.step(Leadership("leader", OWN_BALLOT, 2))
    return harness


def test_waiting_scans_leave_room_for_other_requests(gateway: GatewayHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SCANS_PER_CLIENT_MAX", 2)
    monkeypatch.setattr(limits, "SCANS_IN_FLIGHT_MAX", 3)
    scans = [request(number, operation=SCAN) for number in (1, 2, 3)]
    assert gateway.send_requests(*scans, request(4)) == [(ALICE, Busy(3))]
    assert gateway.send_requests(*scans[:2], request(4), connection=BOB) == [(BOB, Busy(2))]
    assert len({command.address for _, command in gateway.submitted if command.operation == SCAN}) == 2
    gateway.apply([(1, EMPTY)])
    assert gateway.send_requests(scans[2]) == []


def test_a_key_pays_for_the_work_of_its_scans_but_can_still_renew(gateway: GatewayHarness) -> None:
    guest = ClientConnection(b"guest", "guest", restricted=True, requests_max=100)
    assert gateway.send_requests(request(1, operation=SCAN), connection=guest) == []
    tag, three_seconds = gateway.last_tag(), 300 * limits.QUERY_WORK_PER_REQUEST
    gateway.step(Applied(OWN_BALLOT, 4_000, ((tag, EMPTY),), (), work=((tag, three_seconds),)))
    gateway.now_ms += 1_900
    gateway.step()
    requests = request(2, operation=SCAN), request(3, operation=Renew(1, 0))
    assert gateway.send_requests(*requests, connection=guest) == [(guest, Busy(2, 0, guest.requests_max))]
    gateway.now_ms += 200
    gateway.step()
    assert gateway.send_requests(request(4, operation=SCAN), connection=guest) == []


# --- queries that raise -----------------------------------------------------------------------------------------------


def break_queries(monkeypatch: pytest.MonkeyPatch, error: Exception) -> Leader:
    def fail(*_: Any) -> None:
        raise error

    leader = Leader(StateDriver(version=versions.LATEST))
    monkeypatch.setattr(Queries, "_evaluate", fail)
    monkeypatch.setattr(AccessControl, "page", fail)
    return leader


@pytest.mark.parametrize("kind", QUERIES, ids=lambda kind: kind.__name__)
def test_a_query_that_raises_fails_only_its_caller(kind: type, monkeypatch: pytest.MonkeyPatch) -> None:
    """The second scan is postponed, because a failure uses up the budget of its turn."""
    query = next(operation for operation in ALL_OPERATIONS if type(operation) is kind)
    leader = break_queries(monkeypatch, error := KeyError("a bug"))
    leader.apply(*[Command(tag, 0, 0, 0, operation) for tag, operation in enumerate([query, query, OPEN])])
    leader.run_until(3)
    assert [leader.results[tag].code for tag in (0, 1)] == [QUERY_FAILED] * 2
    assert leader.results[2].session
    assert leader.learner.query_failures == [(kind.__name__, error)] * 2


@pytest.mark.parametrize("error", [Corrupt("a file"), MemoryError()])
def test_an_error_with_a_remedy_still_stops_the_node(error: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(type(error)):
        break_queries(monkeypatch, error).apply(Command(0, 0, 0, 0, DESCRIBE))


def test_a_command_that_raises_still_stops_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    leader = Leader(StateDriver(version=versions.LATEST))
    monkeypatch.setattr(StateMachine, "_execute", lambda *_: 1 / 0)
    with pytest.raises(EntryFailed):
        leader.apply(Command(0, 0, 0, 0, OPEN))
