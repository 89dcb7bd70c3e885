"""Sends requests in other clients' sessions, which no real lessor client would do."""

from typing import TYPE_CHECKING

from lessor.client.sansio.session import SessionTicket
from lessor.core.effects import ClientConnection
from lessor.core.wire.commands import (
    FOREVER,
    REQUEST_NUMBERS_PER_ATTACH,
    AttachSession,
    Cancel,
    Claim,
    CloseSession,
    Operation,
    Ping,
    Release,
    derive_proof,
)
from lessor.core.wire.requests import Request
from lessor.core.wire.resources import Resource
from lessor.transport.packets import encode_packet

if TYPE_CHECKING:
    from ..client import SimClient
    from ..world import World


def intrude(client: "SimClient", session: int) -> None:
    """Send a request in this session, as an intruder or as a previous owner that guesses the new numbers."""
    world = client.world
    current, previous = world.shared.session_files[session], world.shared.superseded.get(session)
    attach = current.attach + world.rng.choice((0, 0, 0, 0, 1))
    number = attach * REQUEST_NUMBERS_PER_ATTACH + world.rng.randint(1, 99)
    acked_below = world.rng.choice((0, (attach + 1) * REQUEST_NUMBERS_PER_ATTACH))
    proof = derive_proof(previous.key) if previous is not None else 0
    request = Request(session, number, acked_below, _draw_operation(client), proof)
    # over a separate connection without a reader, so that the response does not reach the client
    world.last_connection += 1
    node, intruder = world.hosts.get(client.protocol.target), ClientConnection(b"%d" % world.last_connection)
    if node is not None and not node.stray:
        frame = encode_packet([request])
        world.network.send(client.number, node.number, node.arrive_from_client, node.boot, intruder, frame)


def draw_stale_attach(world: "World", previous: SessionTicket) -> AttachSession | None:
    """Randomly return an attempt to reuse the ticket or the old key of a session that was just taken over."""
    roll, timeout_ms = world.random(), world.options.session_timeout_ms
    if roll < 0.3:
        return AttachSession(previous.session, previous.key, previous.attach + 2, timeout_ms, "a thief")
    if roll < 0.5:
        return AttachSession(
            previous.session, previous.key, previous.attach + 1, timeout_ms, "late", b"0123456789abcdef"
        )
    return None


def _draw_operation(client: "SimClient") -> Operation:
    rng, tickets = client.world.rng, client.world.shared.tickets
    operations: list[Operation] = [CloseSession(), Ping(()), Ping((1,))]
    operations.append(Claim("default", (Resource(("x",)),), "a stranger", b"", 0, FOREVER, detached=False))
    if tickets:
        operations += [Cancel(tickets[-1].claim), Release(tickets[-1].token)]
    return rng.choice(operations)
