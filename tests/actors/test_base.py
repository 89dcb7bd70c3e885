"""The base actor processes a batch, commits once, and then sends. After a failure it stops without sending."""

import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pykka
import pytest

from lessor.actors import work_clock
from lessor.actors.base import RoleActor, Supervisor
from lessor.actors.links import LocalRef
from lessor.core.effects import Address, Effects, Role, Send
from lessor.core.wire.messages import Tick
from lessor.platforms.clock import now_ms

from ..support.shortages import Panic
from ..support.waiting import until

RECIPIENT = Address(2, Role.ACCEPTOR)


class FullDisk(Exception):
    """A journal error."""


@dataclass
class Recorder:
    """Records steps in order, and runs test hooks at chosen steps."""

    steps: list[tuple[str, Any]] = field(default_factory=list)
    hooks: dict[str, Callable[[Any], None]] = field(default_factory=dict)

    def record(self, kind: str, detail: Any = None) -> None:
        """Record a step and run its hook, if any."""
        self.steps.append((kind, detail))
        if kind in self.hooks:
            self.hooks[kind](detail)

    def select(self, *kinds: str) -> list[tuple[str, Any]]:
        return [step for step in self.steps if step[0] in kinds]

    def count(self, kind: str) -> int:
        return len(self.select(kind))


class FakeCore:
    """Emits a write for each message that contains "w", and a send for each one that contains "s"."""

    deferrable: tuple[type, ...] = ()
    wake_at_ms: int | None = None

    def __init__(self, recorder: Recorder) -> None:
        self.recorder = recorder
        self.ticks: list[int] = []
        self.wake_at_ms: int | None = None

    def step(self, message: Any) -> Effects:
        effects = Effects()
        if isinstance(message, Tick):
            self.recorder.record("tick", message)
            self.ticks.append(message.now_ms)
            return effects
        self.recorder.record("step", message)
        if "w" in message:
            effects.write(message)
        if "s" in message:
            effects.send(RECIPIENT, message)
        return effects


class FakeLinks:
    """Records what is sent."""

    def __init__(self, recorder: Recorder) -> None:
        self.recorder = recorder

    def send_all(self, sends: list[Send]) -> None:
        self.recorder.record("send", [send.message for send in sends])

    def close(self) -> None:
        self.recorder.record("links closed")


class FakeActor(RoleActor):
    role_name = "fake"
    sheds_load = True

    def __init__(self, supervisor: Supervisor, recorder: Recorder) -> None:
        super().__init__(supervisor, FakeLinks(recorder))  # type: ignore[arg-type]
        self.recorder = recorder

    def set_up(self) -> str:
        self.recorder.record("set up")
        self.core = FakeCore(self.recorder)
        return "what was found"

    def commit(self, writes: Sequence[Any]) -> None:
        self.recorder.record("commit", list(writes))
        self.recorder.steps.append(("committed", list(writes)))

    def finish(self) -> None:
        self.recorder.record("finish")

    def tear_down(self) -> None:
        self.recorder.record("tear down")


@dataclass
class Harness:
    recorder: Recorder
    supervisor: Supervisor
    fatal: list[tuple[str, BaseException]]
    ref: "pykka.ActorRef[Any] | None" = None

    def start(self) -> "pykka.ActorRef[Any]":
        self.ref = FakeActor.start(self.supervisor, self.recorder)
        assert self.supervisor.wait_ready() == "what was found"
        until(lambda: self.recorder.count("tick"), "the first tick", interval=0.001)
        return self.ref

    def tell_batch(self, *messages: str) -> None:
        """Deliver messages while the actor is busy, so that they form one batch."""
        assert self.ref is not None
        busy, proceed = threading.Event(), threading.Event()
        previous_hook = self.recorder.hooks.get("step", lambda _: None)

        def hold(message: Any) -> None:
            if message == "hold":
                busy.set()
                assert proceed.wait(60)
            else:
                previous_hook(message)

        self.recorder.hooks["step"] = hold
        self.ref.tell("hold")
        assert busy.wait(60)
        for message in messages:
            self.ref.tell(message)
        proceed.set()


@pytest.fixture
def harness() -> Iterator[Harness]:
    fatal: list[tuple[str, BaseException]] = []
    harness = Harness(Recorder(), Supervisor(lambda role, error: fatal.append((role, error))), fatal)
    yield harness
    if harness.ref is not None and harness.ref.is_alive():
        harness.ref.stop()


def fail(error: BaseException) -> Callable[[Any], None]:
    def failing(_: Any) -> None:
        raise error

    return failing


# --- P2: durable before sent -----------------------------------------------------------------------------------------


def test_nothing_is_sent_before_its_writes_are_committed(harness: Harness) -> None:  # P2
    committing, proceed = threading.Event(), threading.Event()

    def slow_disk(_: Any) -> None:
        committing.set()
        assert proceed.wait(60)

    harness.recorder.hooks["commit"] = slow_disk
    harness.start().tell("ws")
    assert committing.wait(60)
    assert harness.recorder.count("send") == 0
    proceed.set()
    until(lambda: harness.recorder.count("send"), "the send", interval=0.001)
    assert harness.recorder.select("commit", "committed", "send") == [
        ("commit", ["ws"]),
        ("committed", ["ws"]),
        ("send", ["ws"]),
    ]


def test_a_batch_is_committed_once_and_then_its_messages_are_sent_in_order(harness: Harness) -> None:  # P2
    harness.start()
    harness.tell_batch("ws1", "s2", "w3", "ws4", "-")
    until(lambda: harness.recorder.count("send"), "the sends", interval=0.001)
    assert harness.recorder.select("step", "commit", "send") == [
        ("step", "hold"),
        *[("step", message) for message in ("ws1", "s2", "w3", "ws4", "-")],
        ("commit", ["ws1", "w3", "ws4"]),
        ("send", ["ws1", "s2", "ws4"]),
    ]


def test_under_load_every_message_is_sent_after_its_commit(harness: Harness) -> None:  # P2
    ref = harness.start()
    for number in range(2_000):
        ref.tell(f"ws{number}")
    until(lambda: sum(len(sent) for _, sent in harness.recorder.select("send")) == 2_000, "all sends", interval=0.005)
    durable: set[str] = set()
    sent: list[str] = []
    for kind, detail in harness.recorder.select("committed", "send"):
        if kind == "committed":
            durable.update(detail)
        else:
            assert durable.issuperset(detail)
            sent += detail
    assert sent == [f"ws{number}" for number in range(2_000)]


def test_messages_without_writes_need_no_commit_and_writes_without_messages_are_committed(harness: Harness) -> None:
    ref = harness.start()
    ref.tell("s")
    until(lambda: harness.recorder.count("send"), "the send", interval=0.001)
    assert harness.recorder.count("commit") == 0
    ref.tell("w")
    until(lambda: harness.recorder.count("commit"), "the commit", interval=0.001)
    assert harness.recorder.count("send") == 1


def test_commit_fails_for_a_role_without_storage(harness: Harness) -> None:
    actor = FakeActor(harness.supervisor, harness.recorder)
    with pytest.raises(NotImplementedError, match="fake has no storage"):
        RoleActor.commit(actor, ["a write"])
    actor.inbox.close()


# --- failures --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("failing_step", ["commit", "step", "tick", "send"])
def test_a_failure_anywhere_ends_the_role_and_is_reported_once(harness: Harness, failing_step: str) -> None:
    ref = harness.start()
    error = FullDisk("no space left on device")
    harness.recorder.hooks[failing_step] = fail(error)
    ref.tell("ws")
    until(lambda: harness.fatal, "the failure to be reported", interval=0.001)
    assert harness.fatal == [("fake", error)]
    until(lambda: harness.recorder.count("links closed"), "the role to close", interval=0.001)
    assert not ref.is_alive()
    with pytest.raises(pykka.ActorDeadError):
        ref.tell("ws")
    steps = harness.recorder.count("step")
    local = LocalRef()
    local._ref = ref
    local.tell("ws")  # from a role that still runs: no error
    assert (harness.recorder.count("step"), len(harness.fatal)) == (steps, 1)


def test_a_role_that_cannot_read_its_sockets_ends_the_node(harness: Harness) -> None:
    class Reader(FakeActor):
        def set_up(self) -> str:
            self.inbox.call_periodically(self.poll)
            return super().set_up()

        def poll(self) -> int:
            self.recorder.record("read")
            return 10

    error = FullDisk("no space left on device")
    harness.recorder.hooks["read"] = fail(error)
    Reader.start(harness.supervisor, harness.recorder)
    until(lambda: harness.fatal == [("fake", error)], "the failure to be reported", interval=0.001)
    until(lambda: harness.recorder.count("links closed"), "the role to close", interval=0.001)


def test_after_a_failed_commit_nothing_is_sent(harness: Harness) -> None:  # P2
    harness.start()
    harness.recorder.hooks["commit"] = fail(FullDisk())
    harness.tell_batch("s1", "ws2", "s3")
    until(lambda: harness.recorder.count("links closed"), "the role to close", interval=0.001)
    assert harness.recorder.select("commit", "committed", "send") == [("commit", ["ws2"])]


def test_after_a_failed_step_nothing_of_its_batch_is_committed_or_sent(harness: Harness) -> None:  # P2
    harness.start()
    harness.recorder.hooks["step"] = lambda message: fail(FullDisk())(message) if message == "ws2" else None
    harness.tell_batch("ws1", "ws2", "ws3")
    until(lambda: harness.recorder.count("links closed"), "the role to close", interval=0.001)
    assert harness.recorder.select("commit", "send") == []


def test_after_a_failure_nothing_more_is_written_but_all_is_closed(harness: Harness) -> None:
    ref = harness.start()
    harness.recorder.hooks["commit"] = fail(FullDisk())
    ref.tell("w")
    harness.supervisor.wait_stopped(60)
    assert harness.recorder.select("finish", "tear down", "links closed") == [
        ("tear down", None),
        ("links closed", None),
    ]


def test_partial_step_is_never_saved(harness: Harness) -> None:
    """Pykka treats such an error as a request to stop."""
    ref = harness.start()
    harness.recorder.hooks["step"] = fail(Panic())
    ref.tell("w")
    harness.supervisor.wait_stopped(60)
    assert harness.recorder.select("commit", "finish", "tear down") == [("tear down", None)]
    until(lambda: harness.fatal, "the node to fail")


def test_messages_that_arrive_during_a_failure_are_dropped(harness: Harness) -> None:
    harness.start()
    harness.recorder.hooks["commit"] = fail(FullDisk())
    harness.tell_batch("w1")
    assert harness.ref is not None
    try:
        for _ in range(10_000):
            harness.ref.tell("w2")
    except pykka.ActorDeadError:
        pass
    harness.supervisor.wait_stopped(60)
    assert harness.recorder.count("commit") == 1
    assert len(harness.fatal) == 1


# --- startup and shutdown --------------------------------------------------------------------------------------------


def test_a_role_that_cannot_start_reports_why_and_leaves_nothing_running(harness: Harness) -> None:
    error = FullDisk("no journal")
    harness.recorder.hooks["set up"] = fail(error)
    ref = FakeActor.start(harness.supervisor, harness.recorder)
    with pytest.raises(FullDisk, match="no journal"):
        harness.supervisor.wait_ready()
    harness.supervisor.wait_stopped(60)
    assert not ref.is_alive()
    assert harness.fatal == [], "whoever starts the node is notified"
    assert harness.recorder.select("tear down", "finish", "links closed") == [
        ("tear down", None),
        ("links closed", None),
    ]


def test_a_role_that_cannot_start_reports_why_even_if_closing_it_fails(harness: Harness) -> None:
    harness.recorder.hooks["set up"] = fail(FullDisk("no journal"))
    harness.recorder.hooks["tear down"] = fail(FullDisk("nothing to tear down"))
    FakeActor.start(harness.supervisor, harness.recorder)
    with pytest.raises(FullDisk, match="no journal"):
        harness.supervisor.wait_ready()


def test_a_role_that_stops_finishes_its_work_and_then_closes(harness: Harness) -> None:
    harness.start()
    harness.tell_batch("ws1", "ws2")
    assert harness.ref is not None
    harness.ref.stop()
    assert harness.recorder.select("send", "finish", "tear down", "links closed") == [
        ("send", ["ws1", "ws2"]),
        ("finish", None),
        ("tear down", None),
        ("links closed", None),
    ]
    harness.supervisor.wait_stopped(0)


def test_a_role_that_cannot_finish_still_closes(harness: Harness) -> None:
    ref = harness.start()
    harness.recorder.hooks["finish"] = fail(FullDisk())
    harness.supervisor.is_stopping = True
    ref.stop()
    assert harness.recorder.count("links closed") == 1
    assert harness.fatal == [], "the node is stopping anyway"


def test_a_role_stopped_by_other_code_ends_the_node(harness: Harness) -> None:
    harness.start().stop()
    [(role, error)] = harness.fatal
    assert (role, str(error)) == ("fake", "the fake was stopped by something other than its node")


# --- time ------------------------------------------------------------------------------------------------------------


def test_each_batch_ends_with_a_tick_after_everything_has_arrived(harness: Harness) -> None:
    ref = harness.start()
    before = now_ms()
    harness.tell_batch("s1", "s2")
    until(lambda: harness.recorder.count("send"), "the sends", interval=0.001)
    kinds = [kind for kind, _ in harness.recorder.select("step", "tick", "send")]
    assert kinds[-4:] == ["step", "step", "tick", "send"]
    tick = harness.recorder.select("tick")[-1][1]
    assert before <= tick.now_ms <= now_ms()
    assert 0 <= tick.random < 1
    ticks = [step[1].now_ms for step in harness.recorder.select("tick")]
    assert ticks == sorted(ticks)
    assert ref.is_alive()


def test_core_is_woken_only_at_the_times_it_requests(harness: Harness) -> None:
    wake_times: list[int] = []

    def schedule_wake_up(tick: Tick) -> None:
        core = cores[0]
        core.wake_at_ms = tick.now_ms + 30 if len(wake_times) < 3 else None
        if core.wake_at_ms is not None:
            wake_times.append(core.wake_at_ms)

    cores: list[FakeCore] = []

    class TimerActor(FakeActor):
        def set_up(self) -> str:
            result = super().set_up()
            cores.append(self.core)
            return result

    harness.recorder.hooks["tick"] = schedule_wake_up
    ref = harness.ref = TimerActor.start(harness.supervisor, harness.recorder)
    assert harness.supervisor.wait_ready()
    until(lambda: harness.recorder.count("tick") == 4, "three wake-ups after the first tick", interval=0.001)
    ticks = cores[0].ticks
    assert all(tick >= wake_at for tick, wake_at in zip(ticks[1:], wake_times, strict=True))
    ref.tell("s")
    until(lambda: harness.recorder.count("send"), "the send", interval=0.001)
    assert harness.recorder.count("tick") == 5


def test_a_step_counts_as_work_but_a_commit_does_not(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    times_ms = [0]
    monkeypatch.setattr(work_clock, "clock", SimpleNamespace(awake_ns=lambda: sum(times_ms) * 1_000_000))
    harness.recorder.hooks |= {"step": lambda _: times_ms.append(30), "commit": lambda _: times_ms.append(500)}
    ref = harness.start()
    for count in (1, 2):
        ref.tell("ws")
        until(lambda count=count: harness.recorder.count("send") == count, "the message is handled")
    assert harness.recorder.select("tick")[-1][1].busy_ms == 60
