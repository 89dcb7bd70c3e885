"""State size accounting: at the limit nothing can be added, but everything can be released."""

from collections.abc import Callable
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.state.quotas.size import record_bytes, reply_bytes
from lessor.core.state.records import (
    ClaimRecord,
    NamespaceRecord,
    PinRecord,
    RegisterRecord,
    SemaphoreRecord,
    SessionRecord,
    TombstoneRecord,
)
from lessor.core.wire.codec import dumps, encode, to_list
from lessor.core.wire.commands import (
    ANY_VERSION,
    KEEP,
    Amend,
    Break,
    Claim,
    CreateNamespace,
    CreateSemaphore,
    EraseRegister,
    NamespaceConfig,
    Operation,
    Pin,
    PutRegister,
    Release,
    Renew,
    Transact,
    Unpin,
    UpdateSemaphore,
)
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimStatus, Denied, Done, Failed, NotHeld, Released, Renewed

from ....support.leases import StateDriver, check_consistent, sample_history

MOST = 100_000
DATA = b"z" * 20_000
X = Resource(("x",))


class Service(StateDriver):
    """A state limited to 100 kB that holds a lease, a semaphore and a pin."""

    def __init__(self) -> None:
        super().__init__()
        self.anna = self.session(timeout_ms=600_000)
        held: Any = self.do(Claim("n", (X,), "anna", b"", 60_000, 0, detached=False))
        self.token, self.held = held.token, held.claim
        self.do(CreateSemaphore("n", ("s",), 3, b""))
        self.do(Pin("n", ("p",), "e"))

    def do(self, operation: Operation) -> Any:
        """Execute an operation as a client that acknowledges every response."""
        return self.execute(self.anna, operation, acked_below=self.last_number)

    def put(self, number: int, data: bytes = DATA) -> Any:
        return self.do(PutRegister("n", ("x", str(number)), self.token, ANY_VERSION, data))

    def fill(self) -> None:
        for number in range(5):
            self.put(number)
        assert self.state.context.size.is_full


@pytest.fixture(autouse=True)
def low_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", MOST)


ADDS: list[Callable[[Service], Operation]] = [
    lambda service: PutRegister("n", ("x", "new"), service.token, ANY_VERSION, b""),
    lambda _: Claim("n", (Resource(("y",)),), "ben", b"", 1000, 0, detached=False),
    lambda service: Amend(service.held, count=KEEP, replace_data=True, data=b"new"),
    lambda _: CreateSemaphore("n", ("t",), 3, b""),
    lambda _: UpdateSemaphore("n", ("s",), b"new"),
    lambda _: Pin("n", ("p",), "f"),
    lambda _: CreateNamespace("m", NamespaceConfig()),
    lambda service: Transact((), (PutRegister("n", ("x", "new"), service.token, ANY_VERSION, b""),)),
]


@pytest.mark.parametrize("adds", ADDS)
def test_nothing_is_added_to_a_full_state_and_the_response_names_the_limit(
    adds: Callable[[Service], Operation],
) -> None:
    """P10: a state too large for a snapshot would strand every follower that needs one."""
    service = Service()
    service.fill()
    response = service.do(adds(service))
    assert isinstance(response, Failed)
    assert response.code == "too_many"
    assert str(MOST) in format_reason(response)
    check_consistent(service.state)
    service.do(EraseRegister("n", ("x", "1"), service.token, ANY_VERSION))
    assert not isinstance(service.do(adds(service)), Failed), "there is room again"
    check_consistent(service.state)


def test_in_a_full_state_leases_can_still_be_renewed_and_released() -> None:  # P4, P6, P10
    service = Service()
    service.fill()
    assert isinstance(service.do(Renew(service.token, 0)), Renewed)
    assert service.do(Unpin("n", ("p",), "e")) == Done(changed=True)
    newcomer = service.session()
    assert service.execute(newcomer, Break(service.token, "to make room")) == Released()
    service.close(newcomer)
    service.state.registers.table.drop(("n", ("x", "0")))
    check_consistent(service.state)
    assert not service.state.context.size.is_full


def test_replaced_data_counts_once() -> None:
    service = Service()
    for number in range(100):
        assert not isinstance(service.put(1), Failed), number
        assert not isinstance(service.do(Amend(service.held, count=KEEP, replace_data=True, data=DATA)), Failed), number
    check_consistent(service.state)


def test_unacknowledged_responses_count_until_their_session_ends() -> None:
    service = Service()
    idle, before = service.session(), service.state.context.size.total_bytes
    for _ in range(50):
        service.execute(idle, Release(999), acked_below=0)
    check_consistent(service.state)
    assert service.state.context.size.total_bytes >= before + 50 * len(encode(NotHeld()))
    service.close(idle)
    assert service.state.context.size.total_bytes < before


def test_a_full_state_caches_few_responses_per_session() -> None:  # P10
    service = Service()
    idle = service.session()
    service.fill()
    for _ in range(limits.REPLIES_WHEN_FULL_MAX):
        assert service.execute(idle, Release(999), acked_below=0) == NotHeld()
    assert isinstance(service.execute(idle, Release(999), acked_below=0), Failed)
    assert service.execute(idle, Release(999), acked_below=service.last_number) == NotHeld()


@pytest.mark.parametrize(
    "response",
    [
        ClaimStatus(2**62, 2, 2**62, 2**62, 2**62, 2**62, 2**62, "é" * 400),
        Denied("é" * 127, 2**62, 2**62, "é" * 500),
        Denied("", 0, 2**62, "é" * 500),
        Failed("too_many", "é" * 500),
        Renewed(2**62),
    ],
)
def test_no_response_is_larger_than_its_counted_size(response: Any) -> None:
    assert reply_bytes(response) >= len(encode(response)) + 12, "including its number and frame"


BIG = 2**62
PATH = tuple(["s"] * limits.PATH_SEGMENTS_MAX)
RESOURCES = (Resource(("é" * 400,), Mode.COUNT, BIG, BIG), *[Resource(()) for _ in range(30)])


@pytest.mark.parametrize(
    "record",
    [
        ClaimRecord(BIG, "", (), "", b"", BIG, True, *[BIG] * 8),
        ClaimRecord(1, "n", RESOURCES, "é" * 100, b"z" * 70_000, 1, True, *[BIG] * 8),
        TombstoneRecord(BIG, BIG, "é" * 100, RESOURCES, "é" * 100, BIG, BIG, BIG, BIG, "é" * 500),
        SessionRecord(BIG, b"k" * 16, BIG, "é" * 500, BIG, BIG, BIG, (), "é" * 100, BIG),
        SemaphoreRecord(BIG, "n", PATH, BIG, b"z" * 70_000),
        PinRecord(BIG, "n", PATH, tuple(["é" * 200] * limits.PINS_PER_NAME_MAX)),
        RegisterRecord(BIG, "n", PATH, BIG, BIG, b"z" * 70_000),
        NamespaceRecord(BIG, "é" * 100, NamespaceConfig(*[BIG] * 5)),
    ],
)
def test_no_record_is_larger_than_its_counted_size(record: Any) -> None:
    assert record_bytes(record) >= len(dumps(to_list(record)))


def test_the_counted_size_is_the_same_after_a_restart() -> None:  # P1
    history = sample_history()
    state = StateMachine()
    for slot, entry in enumerate(history.log, start=1):
        state.apply(slot, entry)
        assert StateMachine.restore(state.snapshot()).context.size.total_bytes == state.context.size.total_bytes
    assert state.context.size.total_bytes == history.state.context.size.total_bytes
