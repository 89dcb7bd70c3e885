"""Fetches the state of a running cluster for a backup: all of it at one slot, with everything confirmed before."""

import time
from collections.abc import Generator
from typing import Final

from ..core.errors import Malformed
from ..core.wire import versions
from ..core.wire.requests import Announce, BackupChunk, FetchBackup, Rejected, StatusAnswer, StatusRequest
from ..transport import sockets
from ..transport.packets import decode_packet, encode_packet
from .errors import NotAllowed, Unavailable
from .sansio.cluster import UNKNOWN_KIND
from .shared.credentials import credentials_of
from .status import ask_status
from .sync.client import Client

REPEAT_S: Final = 0.5
"""How often a request is repeated: it may be lost, or the state is still being prepared."""

LEADERS_MAX: Final = 10
"""How often a leader is looked for that still leads after it has confirmed a request."""


SOURCES_MAX: Final = 5
"""How many nodes are tried, one after another, if each stops answering before it has sent everything."""


def fetch_state(client: Client, endpoints: list[str], timeout: float) -> Generator[BackupChunk, None, None]:
    """Yield the pieces of the state of a leader, in order.

    A piece with offset 0 may come again, with another slot. Then everything before it must be dropped.

    Raises:
        Unavailable: no leader answers for `timeout` seconds, or it cannot make backups.
        NotAllowed: the key of this client may not operate the cluster.
    """
    for left in reversed(range(SOURCES_MAX)):
        endpoint, _ = find_source(client, endpoints, timeout)
        try:
            yield from _fetch_from(endpoint, timeout)
        except Unavailable:
            if not left:
                raise
        else:
            return


def find_source(client: Client, endpoints: list[str], timeout: float) -> tuple[str, StatusAnswer]:
    """Return the endpoint of a leader that has applied everything confirmed before this call, and a status.

    Raises:
        Unavailable: no leader confirms this in time.
    """
    for _ in range(LEADERS_MAX):
        before = ask_status(endpoints, timeout)
        client.validate(1)  # through the log, as every question
        after = ask_status(endpoints, timeout)
        if not before.leader or (before.leader, before.ballot) != (after.leader, after.ballot):
            continue
        for node in after.nodes:
            if node.answer is not None and node.answer.node == after.leader:
                return node.endpoint, node.answer
        known = next(answer for answer in after.answers if answer.leader == after.leader)
        return known.leader_endpoint, known
    raise Unavailable("the leader keeps changing", indefinite=False)


def _fetch_from(endpoint: str, timeout: float) -> Generator[BackupChunk, None, None]:
    """Yield the pieces of the state of the node at `endpoint`."""
    context = sockets.make_context(credentials=credentials_of())
    dealer, monitor = sockets.watched_dealer(context, endpoint)
    try:
        slot = offset = total = number = 0
        while not slot or offset < total:
            number += 1
            chunk = _ask(dealer, monitor, FetchBackup(number, slot, offset), endpoint, timeout)
            if chunk.offset != (offset if chunk.slot == slot else 0):
                continue
            yield chunk
            slot, total, offset = chunk.slot, chunk.total, chunk.offset + len(chunk.data)
    finally:
        sockets.end_monitor(dealer, monitor)
        dealer.close()
        sockets.end_context(context)


def _ask(
    dealer: sockets.Dealer, monitor: sockets.Socket, question: FetchBackup, endpoint: str, timeout: float
) -> BackupChunk:
    """Repeat a request until its answer comes, as long as the node shows that it is alive."""
    packet = encode_packet([Announce(versions.LATEST), question, StatusRequest(question.number)])
    heard, sent = time.monotonic(), 0.0
    while (now := time.monotonic()) - heard < timeout:
        dealer.learn(monitor)
        if now - sent >= REPEAT_S and sockets.send(dealer, [packet]):
            sent = now
        dealer.poll(10 if not sent else 100)
        for frames in sockets.receive(dealer):
            try:
                messages = decode_packet(frames[-1])
            except Malformed:
                continue
            heard = time.monotonic()
            for message in messages:
                if isinstance(message, BackupChunk) and message.number == question.number:
                    return message
                if isinstance(message, Rejected) and message.reason == UNKNOWN_KIND:
                    raise Unavailable(
                        f"the node at {endpoint} runs an older release, which cannot make backups; upgrade it",
                        indefinite=False,
                    )
                if isinstance(message, Rejected) and message.number == question.number:
                    raise NotAllowed(message.reason)
    raise Unavailable(f"the node at {endpoint} has not answered for {timeout:g} s", indefinite=False)
