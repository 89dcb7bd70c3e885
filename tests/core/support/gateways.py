"""A gateway harness that records its output, and request builders."""

from collections.abc import Sequence
from dataclasses import replace

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.effects import Address, ClientConnection, Effects, Role
from lessor.core.gateway import ClientMessage, Gateway
from lessor.core.members.peer_policy import NodeSettings
from lessor.core.wire import versions
from lessor.core.wire.codec import decode
from lessor.core.wire.commands import (
    FOREVER,
    Claim,
    Command,
    KeepAlive,
    Operation,
    Ping,
    Release,
)
from lessor.core.wire.messages import Applied, Submit, Summary, Tick
from lessor.core.wire.requests import (
    Notice,
    Request,
)
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import (
    ClaimPhase,
    ClaimStatus,
    KeepAliveResult,
    Released,
    Result,
)

ENDPOINTS = {1: "tcp://h1:7411", 2: "tcp://h2:7411", 3: "tcp://h3:7411"}
SETTINGS = NodeSettings(2, "test", "1.2.3", ENDPOINTS)
OWN_BALLOT = Ballot(5, 2)
ALICE, BOB = ClientConnection(b"alice"), ClientConnection(b"bob")
PROPOSER = Address(2, Role.PROPOSER)


def claim(name: str = "job", data: bytes = b"") -> Claim:
    return Claim("default", (Resource((name,)),), "me", data, 10_000, FOREVER, detached=False)


def request(number: int, session: int = 7, operation: Operation | None = None, acked_below: int = 1) -> Request:
    return Request(session, number, acked_below, Release(number) if operation is None else operation)


def status(number: int) -> ClaimStatus:
    return ClaimStatus(number, ClaimPhase.HELD, number, 9_000, 0)


class GatewayHarness:
    """A gateway that records its responses and submitted commands."""

    def __init__(self, version: int = versions.LATEST) -> None:
        self.gateway = Gateway(SETTINGS)
        self.gateway.step(replace(Summary.empty(), version=version))
        self.sent: list[tuple[ClientConnection, object]] = []
        self.submitted: list[tuple[Ballot, Command]] = []
        self.now_ms = self.busy_ms = 0

    def step(self, *messages: object, tick: bool = True) -> list[tuple[ClientConnection, object]]:
        """Step a batch as an actor would, and return the messages sent to clients."""
        before = len(self.sent)
        self.now_ms += 1
        for message in [*messages, *([Tick(self.now_ms, busy_ms=self.busy_ms)] if tick else [])]:
            self._record(self.gateway.step(message))  # type: ignore[arg-type]
        return self.sent[before:]

    def _record(self, effects: Effects) -> None:
        assert effects.writes == []
        for send in effects.sends:
            if isinstance(send.to, ClientConnection):
                self.sent.append((send.to, send.message))
            else:
                assert send.to == PROPOSER
                assert isinstance(send.message, Submit)
                commands = [decode(command) for command in send.message.commands]
                self.submitted += [(send.message.ballot, command) for command in commands]

    def send_requests(
        self, *requests: Request, connection: ClientConnection = ALICE
    ) -> list[tuple[ClientConnection, object]]:
        return self.step(*[ClientMessage(connection, item) for item in requests])

    def apply(
        self, responses: Sequence[tuple[int, Result]], ballot: Ballot = OWN_BALLOT, notices: Sequence[Notice] = ()
    ) -> list[tuple[ClientConnection, object]]:
        return self.step(Applied(ballot, 4_000, tuple(responses), tuple(notices)))

    def last_tag(self) -> int:
        return self.submitted[-1][1].tag

    def bind_session(self, session: int, connection: ClientConnection) -> None:
        """Execute a request for the session, which binds the session to the connection."""
        self.send_requests(request(1, session=session), connection=connection)
        self.apply([(self.last_tag(), Released())])

    def ping(self, session: int, expires_at_ms: int, connection: ClientConnection) -> None:
        """Execute a merged ping."""
        self.send_requests(request(1, session=session, operation=Ping(())), connection=connection)
        self.now_ms += limits.PING_MERGE_MS
        self.step()
        assert isinstance(self.submitted[-1][1].operation, KeepAlive)
        self.apply([(self.last_tag(), KeepAliveResult((expires_at_ms,)))])
