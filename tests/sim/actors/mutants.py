"""Known bugs of the shells and their wiring, put in for a test; the cores are correct."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from lessor.actors.acceptor import AcceptorShell
from lessor.actors.base import Shell
from lessor.actors.inbox import Batch, Inbox
from lessor.actors.learner import LearnerShell
from lessor.actors.links import Links
from lessor.actors.proposer import ProposerShell
from lessor.core.ballot import NO_BALLOT
from lessor.core.effects import Effects, Send
from lessor.core.paxos.admission import Admission
from lessor.core.wire.messages import Tick

from ..checkers.base import Checker
from ..checkers.p1_agreement import Agreement
from ..checkers.p2_durable import Durable
from ..checkers.stops import Stops
from ..mutants.member import judging_by_number
from ..mutants.registry import Mutant, _replacing
from .law import ShellLaw

MUTANTS: dict[str, Mutant] = {}

CHANGING_MEMBERS = {"members": 60, "hurried": 1, "longer_ms": 800, "one_faulty": 0, "older_copy": 0, "replaced": 0}


def _mutant(
    what: str, checker: type[Checker], worlds: int, changes: dict[str, Any] | None = None
) -> Callable[[Callable[[], Iterator[None]]], Callable[[], Iterator[None]]]:
    def register(patch: Callable[[], Iterator[None]]) -> Callable[[], Iterator[None]]:
        name = patch.__name__.strip("_")
        MUTANTS[name] = Mutant(name, what, checker, worlds, contextmanager(patch), changes=changes or {})
        return patch

    return register


class _Other:
    """A core that a faulty shell steps wrongly; everything else is the core's own."""

    def __init__(self, core: Any, step: Callable[[Any], Effects]) -> None:
        self._core = core
        self.step = step

    def __getattr__(self, name: str) -> Any:
        return getattr(self._core, name)


def _stepping(make: Callable[[Any, list[Any]], Callable[[Any], Effects]]) -> Any:
    """Replace how shells step their cores; `make` returns the step function for a core and a batch."""
    original = Shell.on_receive

    def on_receive(self: Shell, batch: Batch) -> None:
        core = self.core
        self.core = _Other(core, make(core, batch.messages))
        try:
            original(self, batch)
        finally:
            self.core = core

    return mock.patch.object(Shell, "on_receive", on_receive)


@_mutant("a reply before the commit", Durable, 10)
def _spoken_before_commit() -> Iterator[None]:
    commit, speak, receive = AcceptorShell.commit, AcceptorShell.send_all, AcceptorShell.on_receive
    late: list[Any] = []

    def later(self: AcceptorShell, writes: Any) -> None:
        late.extend(writes)

    def first(self: AcceptorShell, sends: list[Send]) -> None:
        speak(self, sends)

    def on_receive(self: AcceptorShell, batch: Batch) -> None:
        late.clear()
        receive(self, batch)
        if late:
            commit(self, late)

    with (
        mock.patch.object(AcceptorShell, "commit", later),
        mock.patch.object(AcceptorShell, "send_all", first),
        mock.patch.object(AcceptorShell, "on_receive", on_receive),
    ):
        yield


@_mutant("the last message of a batch is stepped twice", ShellLaw, 10)
def _stepped_twice() -> Iterator[None]:
    def make(core: Any, messages: list[Any]) -> Callable[[Any], Effects]:
        def step(message: Any) -> Effects:
            effects: Effects = core.step(message)
            if messages and message is messages[-1]:
                again = core.step(message)
                return Effects(effects.writes + again.writes, effects.sends + again.sends)
            return effects

        return step

    with _stepping(make):
        yield


@_mutant("only the effects of the last message in a batch count", ShellLaw, 10)
def _effects_dropped() -> Iterator[None]:
    def make(core: Any, messages: list[Any]) -> Callable[[Any], Effects]:
        def step(message: Any) -> Effects:
            effects: Effects = core.step(message)
            dropped = type(message) is not Tick and message is not messages[-1]
            return Effects() if dropped else effects

        return step

    with _stepping(make):
        yield


@_mutant("the clock is read before the messages, so time stamps are too old", ShellLaw, 10)
def _tick_first() -> Iterator[None]:
    def make(core: Any, messages: list[Any]) -> Callable[[Any], Effects]:
        waiting: list[Any] = []

        def step(message: Any) -> Effects:
            waiting.append(message)
            effects = Effects()
            if type(message) is Tick:
                for each in [waiting.pop(), *waiting]:
                    found = core.step(each)
                    effects.writes += found.writes
                    effects.sends += found.sends
            return effects

        return step

    with _stepping(make):
        yield


@_mutant("messages to one peer are also sent to the next", ShellLaw, 20)
def _wrong_packet() -> Iterator[None]:
    # links.py encodes the same messages once for all peers, by their identities: here all messages are the same
    with mock.patch("lessor.actors.links.id", return_value=0, create=True):
        yield


@_mutant("an inbox with more than two messages loses one", ShellLaw, 10)
def _inbox_overflows() -> Iterator[None]:
    put = Inbox.put

    def lossy(self: Inbox, envelope: Any, /) -> None:
        put(self, envelope)
        if len(self._queue) > 2:
            self._queue.popleft()

    with mock.patch.object(Inbox, "put", lossy):
        yield


@_mutant("a proposer starts without the promise in its node's journal", Agreement, 100)
def _promise_not_handed_on() -> Iterator[None]:
    init = ProposerShell.__init__

    def forgetful(self: ProposerShell, *arguments: Any) -> None:
        fate, links, port, members, _, applied = arguments
        init(self, fate, links, port, members, NO_BALLOT, applied)

    with mock.patch.object(ProposerShell, "__init__", forgetful):
        yield


@_mutant(
    "a journal is not reconciled with the snapshot in the lease tables",
    Stops,
    60,
    {"crash_at_install": 0.8, "nodes": 3, "cut": 10, "duration_ms": 3000},
)
def _snapshot_not_handed_on() -> Iterator[None]:
    set_up = LearnerShell.set_up

    def forgetful(self: LearnerShell) -> Any:
        applied, _, *more = set_up(self)
        return applied, 0, *more

    with mock.patch.object(LearnerShell, "set_up", forgetful):
        yield


@_mutant("links keep to the members with which the node was started", ShellLaw, 60, CHANGING_MEMBERS)
def _members_not_followed() -> Iterator[None]:
    update = Links._update_routes

    def once(self: Links) -> None:
        if self._current is None:
            update(self)

    with mock.patch.object(Links, "_update_routes", once):
        yield


@_mutant("a node that waits to be admitted is taken for the member with its number", ShellLaw, 100, CHANGING_MEMBERS)
def _new_node_taken_for_member() -> Iterator[None]:
    with _replacing(Admission, "judge", judging_by_number):
        yield
