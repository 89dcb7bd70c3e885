"""P6: a retried command takes effect once and gets the same response; a command affects only the grant it names."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from lessor.core.effects import Send
from lessor.core.state.machine import Outcome
from lessor.core.wire.commands import (
    Cancel,
    ClaimRequest,
    CloseSession,
    Command,
    Complete,
    Release,
    Renew,
    RenewMany,
    Transact,
    Withdraw,
)
from lessor.core.wire.entries import Entry
from lessor.core.wire.messages import Applied
from lessor.core.wire.results import ClaimStatus, Failed, Picked, Result
from lessor.core.wire.traits import IDEMPOTENT

from .base import Checker

if TYPE_CHECKING:
    from ..node import Node
    from ..world import World


class ExactlyOnce(Checker):
    """Records the first response to each request, and traces each change to the command that caused it."""

    guarantee = "P6"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.first_results: dict[tuple[int, int], Result] = {}
        self.responded: dict[tuple[int, int, int], None] = {}  # keyed by (node, boot, tag)

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        commands = self.world.ledger.commands
        if not commands and not outcome.events:
            return
        claimed = 0
        for command, (_, result) in zip(commands, outcome.responses, strict=True):
            claimed += self._check_result(command, result)
        claim_ids = {event.claim: None for event in outcome.events if event.kind in ("queued", "granted")}
        claims = self.world.ledger.claims
        started = sum(claims[claim].claim > self._last_claim for claim in claim_ids)
        self._last_claim = max([self._last_claim, *claim_ids])
        if started > claimed:
            raise self.fail(f"slot {slot} began {started} claims for {claimed} requests")
        withdrawn = [
            _get_claim(self.first_results.get((command.session, number)))
            for command in commands
            if isinstance(command.operation, Withdraw)
            for number in command.operation.numbers
        ]
        for event in outcome.events:
            if (event.kind == "released" or self.world.ledger.is_report(event)) and not (
                event.claim in withdrawn
                or self.world.ledger.backlog.was_closed(event.session)
                or any(releases(command, event) for command in commands)
            ):
                raise self.fail(f"token {event.token} was released although no command named it")
            if event.kind == "renewed" and not any(
                _renews(step, event.token) for command in commands for step in _steps(command)
            ):
                raise self.fail(f"token {event.token} was renewed although no command named it")

    def learner_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        """A gateway must get one response per command that it forwarded, and none for other gateways' commands."""
        for send in sends:
            if type(send.message) is not Applied:
                continue
            if send.message.ballot.node != node.number:
                raise self.fail(f"node {node.number} responds for the leader of {send.message.ballot}")
            for tag, _ in send.message.responses:
                key = (node.number, node.boot, tag)
                if tag and key in self.responded:
                    raise self.fail(f"node {node.number} responds to command {tag} twice")
                self.responded[key] = None

    _last_claim = 0

    def _check_result(self, command: Command, result: Result) -> int:
        """Compare a result with the first one for this request. Return 1 if it may have created a claim."""
        if not command.session or isinstance(command.operation, IDEMPOTENT) or isinstance(result, Failed):
            return 0
        key = (command.session, command.number)
        first = self.first_results.get(key)
        if first is None:
            self.first_results[key] = result
            return int(isinstance(command.operation, ClaimRequest) and isinstance(result, ClaimStatus | Picked))
        self.world.mark("a retry that found its stored response")
        if first != result:
            raise self.fail(f"{command} returned {first}, and later {result}")
        return 0


def _get_claim(result: Result | None) -> int:
    return getattr(result.status if isinstance(result, Picked) else result, "claim", 0)


def _steps(command: Command) -> tuple[Any, ...]:
    return command.operation.steps if isinstance(command.operation, Transact) else (command.operation,)


def _renews(step: object, token: int) -> bool:
    return (isinstance(step, Renew) and step.token == token) or (isinstance(step, RenewMany) and token in step.tokens)


def releases(command: Command, event: object) -> bool:
    token, claim, session = getattr(event, "token", 0), getattr(event, "claim", 0), getattr(event, "session", 0)
    match command.operation:
        case Release(named) | Complete(named):
            return bool(named == token)
        case Transact(_, steps):
            return any(isinstance(step, Release) and step.token == token for step in steps)
        case Cancel(named):
            return bool(named == claim and command.session == session)
        case CloseSession():
            return bool(command.session == session)
        case _:
            return False
