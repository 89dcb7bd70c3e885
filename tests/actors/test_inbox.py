"""An inbox returns everything that has arrived as one batch, in order, and says when its actor needs a turn."""

from types import SimpleNamespace

import pykka
import pytest
from pykka._envelope import Envelope  # Pykka has no public name for the envelopes in an inbox
from pykka.messages import _ActorStop

from lessor.actors.inbox import DEFERRED_MAX, NEVER, Batch, Inbox, TurnEnded

from ..support.shortages import Panic


@pytest.fixture
def inbox():
    """An inbox whose actor has had its first tick, and waits for a message."""
    inbox = Inbox()
    inbox.scheduler = SimpleNamespace(asleep=False, sockets_changed=lambda: None)
    assert inbox.due_ms == 0
    inbox.begin_turn(0)
    assert inbox.get().messages == []
    inbox.wake_at_ms = None
    assert turn(inbox) is None
    return inbox


def turn(inbox, now_ms=0):
    """Return the messages of one turn, a message of Pykka itself, or None."""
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


class Socket:
    """Has messages, of which its reader takes two at a time."""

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
    assert turn(inbox) == list(range(1000))
    assert inbox.empty()
    assert not inbox.woken


def test_messages_from_actors_and_sockets_are_one_batch(inbox):
    for socket in (Socket("a", "b"), Socket("c")):
        inbox.read_from(socket, socket.read)
    tell(inbox, 1, 2)
    assert turn(inbox) == [1, 2, "a", "b", "c"]


def test_a_socket_is_read_until_it_is_empty_although_its_descriptor_signals_once(inbox):
    socket = Socket(*"abc")
    inbox.read_from(socket, socket.read)
    assert (turn(inbox), inbox.woken) == (["a", "b"], True)
    assert (turn(inbox), inbox.woken) == (["c"], False)


@pytest.mark.parametrize("by_a_regular_call", [False, True])
def test_a_signal_that_another_use_of_the_socket_has_consumed_is_not_lost(inbox, by_a_regular_call):
    socket = Socket()
    inbox.read_from(socket, socket.read)
    assert turn(inbox) is None
    socket.messages.append("unsignalled")
    inbox.call_regularly(lambda: 100) if by_a_regular_call else inbox.used(socket)
    assert (turn(inbox), inbox.woken) == (None, True)
    assert turn(inbox) == ["unsignalled"]


def test_deferrable_messages_wait_for_the_next_turn_unless_they_are_many(inbox):  # P10
    inbox.deferrable = (int,)
    tell(inbox, *range(DEFERRED_MAX))
    assert not inbox.woken
    tell(inbox, DEFERRED_MAX)
    assert inbox.woken
    assert turn(inbox) == list(range(DEFERRED_MAX + 1))


def test_a_message_that_arrives_during_a_turn_is_never_deferred(inbox):
    """The turn may have changed what can wait."""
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
    assert (turn(inbox, 59), inbox.due_ms) == (None, 60)
    assert turn(inbox, 60) == []


def test_regular_calls_cause_turns_but_no_batches_and_run_early_in_other_turns(inbox):
    calls = []
    inbox.call_regularly(lambda: calls.append(now_ms) or 100)
    for now_ms in (1_000, 1_049, 1_050, 1_060, 1_099, 1_150):
        assert turn(inbox, now_ms) is None
        assert inbox.due_ms == calls[-1] + 100
    assert calls == [1_000, 1_050, 1_150]


@pytest.mark.parametrize("alone", [Envelope(_ActorStop()), Envelope("request", reply_to=pykka.ThreadingFuture())])
def test_a_message_for_pykka_comes_alone_and_after_earlier_messages(inbox, alone):
    tell(inbox, 1, 2)
    inbox.put(alone)
    tell(inbox, 3)
    assert [turn(inbox) for _ in range(3)] == [[1, 2], alone, [3]]


def test_after_the_actor_has_ended_the_remaining_messages_come_one_by_one(inbox):
    inbox.close()
    tell(inbox, 0, 1)
    assert [inbox.get().message for _ in range(2)] == [0, 1]
    assert inbox.empty()


@pytest.mark.parametrize(("error", "text"), [(OSError("gone"), "gone"), (Panic("no memory"), "Panic: no memory")])
def test_any_error_while_reading_reaches_the_actor(inbox, error, text):
    """Otherwise the node would go on without this role."""

    def fail(_batch):
        raise error

    inbox.read_from(Socket("a"), fail)
    inbox.begin_turn(0)
    assert str(inbox.get().error) == text
