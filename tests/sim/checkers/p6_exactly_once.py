"""P6: a retried command takes effect once and gets the same answer; a command affects only the grant that it names."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from lessor.core.effects import Send
from lessor.core.paxos.learner import Applied
from lessor.core.state.machine import Outcome
from lessor.core.wire.commands import REPEATABLE, Cancel, Claim, CloseSession, Command, Release, Renew, Transact
from lessor.core.wire.entries import Entry
from lessor.core.wire.results import ClaimStatus, Failed, Result

from .base import Checker

if TYPE_CHECKING:
    from ..node import Node
    from ..world import World


class ExactlyOnce(Checker):
    """Remembers the first answer to every request, and finds for every change the command that named it."""

    promise = "P6"

    def __init__(self, world: "World") -> None:
        """Start with nothing answered."""
        super().__init__(world)
        self.first: dict[tuple[int, int], Result] = {}
        self.answered: dict[tuple[int, int, int], None] = {}  # by node, its life, and the command's tag

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Check the answers and effects of the commands in a slot."""
        commands = self.world.ledger.commands
        if not commands and not outcome.events:
            return
        claimed = 0
        for command, (_, result) in zip(commands, outcome.answers, strict=True):
            claimed += self._answered(command, result)
        known = {event.claim: None for event in outcome.events if event.kind in ("queued", "granted")}
        stories = self.world.ledger.claims
        begun = sum(stories[claim].claim > self._last_claim for claim in known)
        self._last_claim = max([self._last_claim, *known])
        if begun > claimed:
            raise self.fail(f"slot {slot} began {begun} claims for {claimed} requests")
        for event in outcome.events:
            if event.kind == "released" and not any(_releases(command, event) for command in commands):
                raise self.fail(f"token {event.token} was released although no command named it")
            if event.kind == "renewed" and not any(
                isinstance(step, Renew) and step.token == event.token
                for command in commands
                for step in _steps(command)
            ):
                raise self.fail(f"token {event.token} was renewed although no command named it")

    def learner_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        """A gateway gets one answer to each command that it forwarded, and none to commands of others."""
        for send in sends:
            if type(send.message) is not Applied:
                continue
            if send.message.ballot.node != node.number:
                raise self.fail(f"node {node.number} answers for the leader of {send.message.ballot}")
            for tag, _ in send.message.answers:
                key = (node.number, node.life, tag)
                if tag and key in self.answered:
                    raise self.fail(f"node {node.number} answers command {tag} twice")
                self.answered[key] = None

    _last_claim = 0

    def _answered(self, command: Command, result: Result) -> int:
        """Compare with the first answer; return 1 if a claim may have started."""
        if isinstance(command.operation, REPEATABLE) or isinstance(result, Failed):
            return 0
        key = (command.session, command.number)
        first = self.first.get(key)
        if first is None:
            self.first[key] = result
            return int(isinstance(command.operation, Claim) and isinstance(result, ClaimStatus))
        self.world.mark("a retry that found its answer")
        if first != result:
            raise self.fail(f"{command} was answered {first}, and later {result}")
        return 0


def _steps(command: Command) -> tuple[Any, ...]:
    return command.operation.steps if isinstance(command.operation, Transact) else (command.operation,)


def _releases(command: Command, event: object) -> bool:
    token, claim, session = getattr(event, "token", 0), getattr(event, "claim", 0), getattr(event, "session", 0)
    match command.operation:
        case Release(named):
            return bool(named == token)
        case Transact(_, steps):
            return any(isinstance(step, Release) and step.token == token for step in steps)
        case Cancel(named):
            return bool(named == claim and command.session == session)
        case CloseSession():
            return bool(command.session == session)
        case _:
            return False
