"""An inbox delivers all pending messages as one ordered batch, and signals when its actor needs a turn."""

import weakref
from types import SimpleNamespace

import pykka
import pytest
from pykka._envelope import Envelope  # Pykka has no public name for the envelopes in an inbox
from pykka.messages import _ActorStop

from lessor.actors.inbox import DEFERRED_MAX, NEVER, Batch, Inbox, TurnEnded

from ..support.shortages import Panic


@pytest.fixture
def inbox():
    """An inbox whose actor has had its first tick and is idle."""
    inbox = Inbox()
    inbox.scheduler = SimpleNamespace(asleep=False, is_idle=False, sockets_changed=lambda: None)
    assert inbox.due_ms == 0
    inbox.begin_turn(0)
    assert inbox.get().messages == []
    inbox.wake_at_ms = None
    assert run_turn(inbox) is None
    return inbox


def run_turn(inbox, now_ms=0):
    """Run one turn; return its batch, a Pykka control message, or None."""
    inbox.begin_turn(now_ms)
    try:
        envelope = inbox.get()
    except TurnEnded:
        return None
    with pytest.raises(TurnEnded):
        inbox.get()
    return envelope.messages if isinstance(envelope, Batch) else envelope


def tell(inbox, *messages):
    for message in messages:
        inbox.put(Envelope(message))


class FakeSocket:
    """A fake socket whose reader consumes two messages at a time."""

    def __init__(self, *messages):
        self.messages = list(messages)

    def get(self, _option):
        return int(bool(self.messages))

    def read(self, batch):
        batch += self.messages[:2]
        del self.messages[:2]


def test_all_waiting_messages_are_one_batch_in_order(inbox):
    assert (inbox.woken, inbox.due_ms) == (False, NEVER)
    tell(inbox, *range(1000))
    assert inbox.woken
    assert run_turn(inbox) == list(range(1000))
    assert inbox.empty()
    assert not inbox.woken


def test_messages_from_actors_and_sockets_are_one_batch(inbox):
    for socket in (FakeSocket("a", "b"), FakeSocket("c")):
        inbox.add_reader(socket, socket.read)
    tell(inbox, 1, 2)
    assert run_turn(inbox) == [1, 2, "a", "b", "c"]


def test_a_socket_is_read_until_it_is_empty_although_its_descriptor_signals_once(inbox):
    socket = FakeSocket(*"abc")
    inbox.add_reader(socket, socket.read)
    assert (run_turn(inbox), inbox.woken) == (["a", "b"], True)
    assert (run_turn(inbox), inbox.woken) == (["c"], False)


@pytest.mark.parametrize("periodic", [False, True])
def test_readiness_signal_consumed_by_another_socket_call_is_not_lost(inbox, periodic):
    socket = FakeSocket()
    inbox.add_reader(socket, socket.read)
    assert run_turn(inbox) is None
    socket.messages.append("unsignalled")
    inbox.call_periodically(lambda: 100) if periodic else inbox.mark_used(socket)
    assert (run_turn(inbox), inbox.woken) == (None, True)
    assert run_turn(inbox) == ["unsignalled"]


def test_deferrable_messages_wait_for_the_next_turn_unless_they_are_many(inbox):  # P10
    inbox.deferrable = (int,)
    tell(inbox, *range(DEFERRED_MAX))
    assert not inbox.woken
    tell(inbox, DEFERRED_MAX)
    assert inbox.woken
    assert run_turn(inbox) == list(range(DEFERRED_MAX + 1))


def test_a_message_that_arrives_during_a_turn_is_never_deferred(inbox):
    """The turn may have changed which messages are deferrable."""
    inbox.deferrable = (int,)
    tell(inbox, "first")
    inbox.begin_turn(0)
    inbox.get()
    tell(inbox, 1)
    with pytest.raises(TurnEnded):
        inbox.get()
    assert inbox.woken


def test_an_actor_gets_an_empty_batch_at_its_requested_time(inbox):
    inbox.wake_at_ms = 60
    assert (run_turn(inbox, 59), inbox.due_ms) == (None, 60)
    assert run_turn(inbox, 60) == []


def test_periodic_calls_trigger_turns_without_batches_and_align_with_multiples_of_their_delay(inbox):
    calls = []
    inbox.call_periodically(lambda: calls.append(now_ms) or 100)
    for now_ms in range(1_080, 1_310):
        assert run_turn(inbox, now_ms) is None
        assert calls[-1] + 50 <= inbox.due_ms <= calls[-1] + 100
    assert calls == [1_080, 1_130, 1_200, 1_300]


def test_idle_process_postpones_only_the_calls_that_may_wait(inbox):
    calls = []
    inbox.call_periodically(lambda: calls.append(now_ms) or 100, waits_when_idle=True)
    for now_ms in range(1_000, 2_600):
        inbox.scheduler.is_idle = now_ms < 2_450
        run_turn(inbox, now_ms)
    assert calls == [1_000, 2_000, 2_450, 2_500]
    assert (inbox.due_ms, inbox.idle_due_ms) == (2_600, 3_000)
    inbox.call_periodically(lambda: 200)
    run_turn(inbox, 2_600)
    assert (inbox.due_ms, inbox.idle_due_ms) == (2_700, 2_800)
    inbox.wake_at_ms = 2_750
    run_turn(inbox, 2_601)
    assert (inbox.due_ms, inbox.idle_due_ms) == (2_700, 2_750)


@pytest.mark.parametrize("envelope", [Envelope(_ActorStop()), Envelope("request", reply_to=pykka.ThreadingFuture())])
def test_pykka_control_message_is_delivered_alone_after_earlier_messages(inbox, envelope):
    tell(inbox, 1, 2)
    inbox.put(envelope)
    tell(inbox, 3)
    assert [run_turn(inbox) for _ in range(3)] == [[1, 2], envelope, [3]]


def test_closed_inbox_returns_remaining_messages_one_at_a_time(inbox):
    inbox.close()
    tell(inbox, 0, 1)
    assert [inbox.get().message for _ in range(2)] == [0, 1]
    assert inbox.empty()


@pytest.mark.parametrize(("error", "text"), [(OSError("gone"), "gone"), (Panic("no memory"), "Panic: no memory")])
def test_any_error_while_reading_reaches_the_actor(inbox, error, text):
    """Otherwise the node would keep running without this role."""

    def fail(_batch):
        raise error

    inbox.add_reader(FakeSocket("a"), fail)
    inbox.begin_turn(0)
    assert str(inbox.get().error) == text


def test_a_batch_is_freed_without_the_garbage_collector() -> None:
    """Messages that linger until a collection evict useful data from the CPU's caches."""

    class Message:
        """An object that supports weak references."""

    batch = Batch([Message()])
    message = weakref.ref(batch.message.messages[0])
    del batch
    assert message() is None
