"""A client learns the cluster's membership from redirects and forgets removed nodes."""

from lessor.client.sansio.protocol import Protocol
from lessor.core.wire.requests import Redirect
from lessor.transport.packets import encode_packet

A, B, C, D = (f"tcp://{host}:1" for host in "abcd")


def redirect_with(protocol: Protocol, epoch: int, *members: str) -> list[str]:
    redirect = Redirect(0, 0, "", indefinite=False, epoch=epoch, members=members)
    protocol.receive(A, encode_packet([redirect]), 0)
    return protocol.endpoints


def test_a_client_knows_the_latest_members_and_the_endpoints_that_it_was_given() -> None:
    protocol = Protocol(
        [A], generate_key=lambda: bytes(16), session_timeout_ms=1_000, description="c", random=lambda: 0.5
    )
    assert redirect_with(protocol, 0) == [A]
    assert redirect_with(protocol, 2, B, C) == [A, B, C]
    assert redirect_with(protocol, 1, A, B) == [A, B, C], "from a node that missed the last change"
    assert redirect_with(protocol, 3, A, D) == [A, D]
