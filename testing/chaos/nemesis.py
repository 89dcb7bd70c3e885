"""Causes faults: each kind in turn, alone or two at once, in an order that the seed decides."""

import enum
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Final

from ...client.status import ask_status
from ...core.ballot import quorum
from ...core.errors import BadRequest
from .history import Fault, Recorder, now

LOOK_S: Final = 0.02
ASK_S: Final = 0.3
CALM_S: Final = (0.5, 1.5)
HEAL_S: Final = 60.0
MIXED: Final = 0.3
"""How often a second fault begins during the first one, half of the time just after a new leader was elected."""


class Whom(enum.Enum):
    """Which node or client a fault affects."""

    LEADER = "leader"
    FOLLOWER = "follower"
    ALL = "all nodes"
    CLIENT = "client"


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of fault: how it begins and ends for a node, or for a client, by its number.

    `alone`: it never overlaps with another fault, because ending it needs the other nodes.
    """

    what: str
    whom: Whom
    begin: Callable[[int], object]
    end: Callable[[int], object]
    lasts: tuple[float, float] = (1.0, 3.0)
    alone: bool = False


def choose(kinds: list[Kind], text: str, nodes: int, clients: int) -> list[Kind]:
    """Return the faults whose name contains a text, and that are possible with so many nodes and clients.

    Raises:
        BadRequest: a text is given, and there are none.
    """
    named = [kind for kind in kinds if text in kind.what]
    if text and not named:
        names = ", ".join(repr(kind.what) for kind in kinds)
        raise BadRequest(f"no fault has {text!r} in its name; there are {names}")
    needs = {Whom.FOLLOWER: ("--nodes", nodes), Whom.CLIENT: ("--clients", clients)}
    possible = [kind for kind in named if kind.whom not in needs or needs[kind.whom][1] > 1]
    if text and not possible:
        option, count = needs[named[0].whom]
        raise BadRequest(f"{option} must be at least 2 for the fault {named[0].what!r}, got {count}")
    return possible


@dataclass(slots=True)
class _ActiveFault:
    """A fault that has not ended yet."""

    kind: Kind
    affected: list[int]
    began: float = field(default_factory=now)


class Faults:
    """Begins and ends faults."""

    def __init__(
        self,
        kinds: list[Kind],
        endpoint_of: Mapping[int, str],
        clients: int,
        random: Random,
        recorder: Recorder,
        tell: Callable[[str], None],
    ) -> None:
        """Start without an active fault.

        Args:
                kinds: the kinds of faults; without any, the clients only work.
                endpoint_of: the client endpoint of each node that can have faults.
                clients: their number.
                random: chooses the faults.
                recorder: records each fault when it ends.
                tell: reports each fault when it starts.
        """
        self._kinds, self._endpoint_of, self._clients = kinds, endpoint_of, clients
        self._random, self._recorder, self._tell = random, recorder, tell
        self._on: list[_ActiveFault] = []

    def cause_until(self, end: float) -> None:
        """Cause faults until this time. Every kind comes once before any is repeated, and each ends before the next."""
        try:
            self._cause_until(end)
        finally:
            for on in reversed(self._on):  # only after an error or Ctrl-C
                for number in on.affected:
                    with suppress(Exception):  # a fault that has only half begun may fail to end
                        on.kind.end(number)

    def _cause_until(self, end: float) -> None:
        waiting: list[Kind] = []
        while now() < end:
            if not self._kinds:
                time.sleep(max(0.0, end - now()))
                return
            waiting = waiting or self._random.sample(self._kinds, len(self._kinds))
            kind = waiting.pop()
            second = self._random.choice(self._kinds) if self._random.random() < MIXED else None
            successor = self._random.random() < 0.5
            lasts = self._random.uniform(*kind.lasts)
            self._start(kind)
            over = now() + lasts
            if second is not None and not (kind.alone or second.alone):
                if successor and kind.whom is Whom.LEADER:
                    self._wait_for_leader(over)  # the second fault begins at this moment
                else:
                    time.sleep(lasts / 2)
                self._start(second)
            time.sleep(max(0.0, over - now()))
            self._heal()
            # Until all nodes follow, another fault could take away the majority.
            self._wait_for_leader(now() + HEAL_S, followers=len(self._endpoint_of))
            time.sleep(self._random.uniform(*CALM_S))

    def _heal(self) -> None:
        """End all faults."""
        while self._on:
            on = self._on[-1]
            for number in on.affected:
                on.kind.end(number)
            self._on.pop()
            who = ", ".join(str(number) for number in on.affected)
            self._recorder.add(Fault(on.kind.what, who, on.began, now()))

    def _wait_for_leader(self, until: float, followers: int = 0) -> int:
        """Wait for a leader with so many followers, including itself, and return it; 0 if there is none in time."""
        while self._endpoint_of:
            leader = self._leader(followers)
            if leader or now() > until:
                return leader
            time.sleep(LOOK_S)
        return 0

    def _start(self, kind: Kind) -> None:
        affected = {number for on in self._on if on.kind.whom is not Whom.CLIENT for number in on.affected}
        well = [node for node in self._endpoint_of if node not in affected]
        if kind.whom is Whom.CLIENT:
            busy = {number for on in self._on if on.kind.whom is Whom.CLIENT for number in on.affected}
            working = [number for number in range(1, self._clients + 1) if number not in busy]
            chosen = working if len(working) > 1 else []  # somebody must go on asking for leases
        elif kind.whom is Whom.ALL:
            chosen = well
        else:
            # without another fault, a leader that is not known has only answered too late
            leader = self._leader() if self._on else self._wait_for_leader(now() + HEAL_S)
            chosen = [leader] if kind.whom is Whom.LEADER and leader in well else [n for n in well if n != leader]
        if not chosen:
            return
        on = _ActiveFault(kind, chosen if kind.whom is Whom.ALL else [self._random.choice(chosen)])
        who = "client" if kind.whom is Whom.CLIENT else "node"
        self._tell(f"{kind.what}: {who} {', '.join(str(number) for number in on.affected)}")
        self._on.append(on)
        for number in on.affected:
            kind.begin(number)

    def _leader(self, least: int = 0) -> int:
        """Return the leader if a majority and at least so many nodes follow it, else 0."""
        affected = {number for on in self._on if on.kind.whom is not Whom.CLIENT for number in on.affected}
        well = [endpoint for node, endpoint in self._endpoint_of.items() if node not in affected]
        if not well:
            return 0
        answers = ask_status(well, ASK_S).answers
        for answer in answers:
            followers = sum((other.leader, other.ballot) == (answer.node, answer.ballot) for other in answers)
            if answer.role == "leader" and followers >= max(least, quorum(len(self._endpoint_of))):
                return answer.node
        return 0
