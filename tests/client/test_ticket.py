"""Tickets with a correct checksum and the wrong contents (P11)."""

import base64
import zlib

import pytest

from lessor.client.errors import BadRequest
from lessor.client.sansio.session import SessionTicket
from lessor.client.ticket import VERSION, pack, parse_ticket

FIELDS: list[object] = ["default", ["x"], 7, 8, 30_000, "me", True]


@pytest.mark.parametrize(
    "fields", [FIELDS[:-1], [*FIELDS, 0], [*FIELDS[:2], "7", *FIELDS[3:]], ["default", ["x", 1], *FIELDS[2:]]]
)
def test_a_ticket_with_the_wrong_fields_is_refused(fields: list[object]) -> None:
    assert parse_ticket(pack(VERSION, FIELDS)).token == 7
    with pytest.raises(BadRequest, match="invalid ticket"):
        parse_ticket(pack(VERSION, fields))


def test_a_ticket_that_cannot_be_decoded_is_refused() -> None:
    body = bytes([VERSION, 0x87])  # a list whose items are missing
    with pytest.raises(BadRequest, match="invalid ticket"):
        parse_ticket(base64.urlsafe_b64encode(body + zlib.crc32(body).to_bytes(4)).decode())


def test_a_session_ticket_is_not_taken_for_a_lease_ticket() -> None:
    with pytest.raises(BadRequest, match=r"lease\.ticket\(\)"):
        parse_ticket(str(SessionTicket(1, bytes(16), 0, "default", 10_000)))
