"""The loop runs all actors on one thread, misses no wake-up, and moves to a new thread if a turn hangs."""

import queue
import threading
import time
from functools import partial
from types import SimpleNamespace

import pytest
from pykka._envelope import Envelope

from lessor.actors import inbox as inbox_module
from lessor.actors import loop as loop_module
from lessor.actors.inbox import Inbox, TurnEnded
from lessor.actors.loop import Loop
from lessor.platforms.clock import now_ms
from lessor.transport.sockets import bind_router, connect_dealer, receive, send

from ..support.sockets import HOST, free_port, make_context
from ..support.waiting import until

STOP = object()


class Actor:
    """Runs the callables it receives, and records all other messages."""

    turn_order = 0

    def __init__(self, loop):
        self.inbox = Inbox()
        self.inbox.scheduler, self.inbox.wake_at_ms = loop, None
        self.received = queue.Queue()
        self.turns = 0
        self.stopped = threading.Event()

    def start_up(self):
        return True

    def take_turn(self):
        self.turns += 1
        try:
            while True:
                for message in self.inbox.get().messages or ["tick"]:
                    if message is STOP:
                        self.stopped.set()
                        return False
                    if message == "tick":
                        self.inbox.wake_at_ms = None
                    message() if callable(message) else self.received.put(message)
        except TurnEnded:
            return True

    def tell(self, message):
        self.inbox.put(Envelope(message))

    def next(self):
        return self.received.get(timeout=60)

    def call(self, function):
        self.tell(lambda: self.received.put(function()))
        return self.next()


@pytest.fixture
def errors():
    return queue.Queue()


@pytest.fixture
def actors(errors):
    before = set(threading.enumerate())
    loop = Loop(errors.put)
    instances = [Actor(loop) for _ in range(3)]
    for actor in instances:
        loop.add(actor)
    yield instances
    for actor in instances:
        actor.tell(STOP)
    until(lambda: set(threading.enumerate()) <= before, "the threads of the loop to end")
    assert errors.empty()


def test_all_actors_share_a_thread(actors):
    until(lambda: len({actor.call(threading.current_thread) for actor in actors}) == 1, "a round without a stall")


@pytest.mark.slow
def test_postponed_call_resumes_without_a_wakeup_once_another_thread_uses_the_cpu(actors, monkeypatch):
    cpu = SimpleNamespace(ns=0)
    monkeypatch.setattr(time, "process_time_ns", lambda: cpu.ns)
    monkeypatch.setattr(inbox_module, "IDLE_CALL_MS", 2**50)
    actor, calls = actors[0], []
    inbox = actor.inbox
    actor.call(lambda: inbox.call_periodically(lambda: calls.append(cpu.ns) or 100, waits_when_idle=True))
    until(lambda: calls and inbox.scheduler.is_idle and inbox.scheduler._cpu_ns == 0, "the loop to be idle")

    def burn():
        cpu.ns += 10**9
        return calls[-1]

    until(burn, "the call to resume")


@pytest.mark.slow
def test_messages_of_several_threads_are_neither_lost_nor_reordered(actors):
    def run(sender):
        for number in range(2_000):
            actors[0].tell((sender, number))

    for sender in range(4):
        threading.Thread(target=run, args=(sender,)).start()
    received = [actors[0].next() for _ in range(8_000)]
    for sender in range(4):
        assert [number for source, number in received if source == sender] == list(range(2_000))


@pytest.mark.slow
def test_no_wake_up_is_missed_while_the_loop_keeps_changing_threads(actors, monkeypatch):
    monkeypatch.setattr(loop_module, "STALL_MS", 0.1)
    stall = threading.Event().wait
    for number in range(600):
        first, second = actors[number % 3], actors[(number + 1) % 3]
        first.inbox.may_block = number % 7 == 0
        first.tell(lambda second=second, number=number: (stall(0.001 * (number % 5 == 0)), second.tell(number)))
        assert second.next() == number


@pytest.mark.slow
def test_an_actor_gets_a_turn_at_its_requested_time_and_none_while_idle(actors):
    actor, at_ms = actors[0], now_ms() + 100
    actor.tell(lambda: setattr(actor.inbox, "wake_at_ms", at_ms))
    assert actor.next() == "tick"
    assert now_ms() >= at_ms
    assert actor.turns <= 3


@pytest.mark.slow
def test_hung_turn_blocks_only_its_own_actor(actors):
    unblock = threading.Event()
    for actor in actors[:2]:
        actor.tell(unblock.wait)
        until(actor.inbox.empty, "the turn to begin")
        actor.tell("afterwards")
    assert actors[2].call(lambda: "served") == "served"
    assert actors[0].received.empty(), "no second thread takes a turn of an actor that is in one"
    unblock.set()
    assert [actor.next() for actor in actors[:2]] == ["afterwards"] * 2


@pytest.mark.slow
def test_turns_that_are_slow_only_in_sum_do_not_starve_the_last_actor(actors):
    done = threading.Event()

    def stay_busy(actor):
        if not done.wait(0.6 * loop_module.STALL_MS / 1000):
            actor.tell(partial(stay_busy, actor))

    for actor in actors[:2]:
        actor.tell(partial(stay_busy, actor))
    try:
        for _ in range(10):  # a stalled machine may let a few through by chance
            assert actors[2].call(lambda: "served") == "served"
    finally:
        done.set()


def test_slow_actor_runs_on_a_separate_thread(actors):
    actors[0].inbox.may_block = True
    assert actors[0].call(threading.current_thread) is not actors[1].call(threading.current_thread)


def test_packets_that_arrive_while_a_turn_hangs_are_read_afterwards(actors):
    actor, unblock, endpoint = actors[0], threading.Event(), f"tcp://{HOST}:{free_port()}"
    with make_context() as context:
        port, sender_socket = bind_router(context, endpoint), connect_dealer(context, endpoint)
        actor.call(
            lambda: actor.inbox.add_reader(port, lambda batch: batch.extend(frames[-1] for frames in receive(port)))
        )
        until(lambda: send(sender_socket, [b"first"]), "the connection")
        assert actor.next() == b"first"
        actor.tell(unblock.wait)
        until(actor.inbox.empty, "the turn to begin")
        assert send(sender_socket, [b"second"])
        actors[1].call(lambda: None)
        unblock.set()
        assert actor.next() == b"second"
        actor.call(lambda: actor.inbox.remove_reader(port))


def test_loop_resumes_after_a_long_turn_if_no_thread_can_start(actors, monkeypatch):
    for actor in actors:
        actor.call(lambda: None)
    refused = threading.Event()

    def refuse(*_, **__):
        refused.set()
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(loop_module, "_start_thread", refuse)
    actors[1].inbox.may_block = True
    assert actors[0].call(lambda: refused.wait(60))
    assert actors[1].call(lambda: "served") == "served"


def test_an_error_of_the_loop_is_reported_and_actors_can_still_stop(actors, errors, monkeypatch):
    def fail():
        monkeypatch.undo()
        raise MemoryError

    monkeypatch.setattr(loop_module, "now_ms", fail)
    actors[0].tell("wake up")
    assert isinstance(errors.get(timeout=60), MemoryError)
    assert actors[1].call(lambda: "served") == "served"
