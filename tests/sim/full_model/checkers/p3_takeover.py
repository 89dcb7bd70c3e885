"""P3 after a takeover: the previous holder's deadline no longer moves, so it bounds the time with two holders."""

from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.wire.commands import Amend, AttachSession, EraseRegister, PutRegister
from lessor.core.wire.entries import Entry
from lessor.core.wire.events import Event
from lessor.core.wire.results import SessionOpened

from ...checkers.base import Checker

if TYPE_CHECKING:
    from ...client import SimClient
    from ...world import World

Holder = tuple[int, int]
"""A session and its attachment number."""

_CAUSED_BY: dict[str, type[Amend | PutRegister | EraseRegister]] = {
    "amended": Amend,
    "written": PutRegister,
    "erased": EraseRegister,
}


class SupersededHolders(Checker):
    """Follows who holds each lease in the log. No client may count on an expiry that was set under a later holder."""

    guarantee = "P3"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.attach: dict[int, int] = {}  # by session
        self.holder: dict[int, Holder] = {}  # by token
        self.expiry_ms: dict[tuple[int, Holder], int] = {}  # the latest that each holder of a token had

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        attachments = (
            result.attach
            for command, (_, result) in zip(self.world.ledger.commands, outcome.responses, strict=True)
            if isinstance(command.operation, AttachSession) and isinstance(result, SessionOpened)
        )
        for event in outcome.events:
            if event.kind == "session_attached":
                self.attach[event.session] = next(attachments)
                for token, holder in self.holder.items():
                    if holder[0] == event.session:
                        self._record(token, event.session, self.expiry_ms[token, holder])
            elif event.kind in ("granted", "adopted"):
                self._record(event.token, event.session, event.expires_at_ms)
            elif event.kind == "renewed":
                self.expiry_ms[event.token, self.holder[event.token]] = event.expires_at_ms
            elif event.kind in _CAUSED_BY and event.token in self.holder:
                self._check_sender(event)

    def _check_sender(self, event: Event) -> None:
        """A change needs a command from the lease's current holder, or one that names no holder."""
        senders = [
            (operation.session, operation.attach)
            for command in self.world.ledger.commands
            for operation in getattr(command.operation, "steps", (command.operation,))
            if isinstance(operation, _CAUSED_BY[event.kind])
            and (operation.claim == event.claim if isinstance(operation, Amend) else operation.token == event.token)
        ]
        if (0, 0) not in senders and self.holder[event.token] not in senders:
            raise self.fail(f"a former holder of token {event.token} caused an event of kind {event.kind!r}")

    def _record(self, token: int, session: int, expires_at_ms: int) -> None:
        self.holder[token] = holder = session, self.attach.get(session, 0)
        self.expiry_ms[token, holder] = expires_at_ms

    def client_turn(self, client: "SimClient") -> None:
        for record in client.protocol.leases.values():
            holder = record.session, record.attach
            if not record.ttl_ms:
                continue
            granted_ms = self.expiry_ms.get((record.token, holder), 0)
            if self.holder[record.token] != holder and record.expires_at_ms > granted_ms:
                raise self.fail(f"client {client.number} has extended token {record.token} since it was taken over")
