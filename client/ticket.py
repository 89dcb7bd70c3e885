"""Tickets: short strings that let another thread, process or host take over a lease."""

import base64
import binascii
import zlib
from typing import Any

import cbor2

from ..core.value import frozen
from .errors import BadRequest

VERSION = 1
TICKET_CHARS_MAX = 4096
"""About twice the length of a ticket with the longest possible names."""


@frozen
class Ticket:
    """A decoded ticket, with everything needed to identify, renew and release the lease."""

    namespace: str
    path: tuple[str, ...]
    token: int
    claim: int
    ttl_ms: int
    holder: str
    detached: bool

    @property
    def name(self) -> str:
        """The leased path, joined with slashes."""
        return "/".join(self.path)

    def __str__(self) -> str:
        """Encode the ticket as a string that is safe in URLs, environment variables and file names."""
        fields = [self.namespace, list(self.path), self.token, self.claim, self.ttl_ms, self.holder, self.detached]
        return pack(VERSION, fields)


def parse_ticket(text: str) -> Ticket:
    """Decode a lease ticket, raising BadRequest if it is invalid, truncated or of an unknown version."""
    types = (str, list, int, int, int, str, bool)
    namespace, path, token, claim, ttl_ms, holder, detached = unpack(VERSION, text, types, "lease.ticket()")
    if not all(type(part) is str for part in path):
        raise _invalid_ticket(text)
    return Ticket(namespace, tuple(path), token, claim, ttl_ms, holder, detached)


def pack(version: int, fields: list[object]) -> str:
    """Encode fields as URL-safe base64 of a version byte, the fields in CBOR, and a CRC-32."""
    body = bytes([version]) + cbor2.dumps(fields)
    return base64.urlsafe_b64encode(body + zlib.crc32(body).to_bytes(4, "big")).decode().rstrip("=")


def unpack(version: int, text: object, types: tuple[type, ...], source: str) -> list[Any]:
    """Decode a ticket, raising BadRequest unless its version and field types match. `source` names the issuing call."""
    if not isinstance(text, str) or len(text) > TICKET_CHARS_MAX:
        raise BadRequest(f"a ticket must be a string returned by `{source}`")
    text = text.strip()  # it may have been read from a file, with a trailing newline
    try:
        raw = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
    except binascii.Error, ValueError:
        raise _invalid_ticket(text) from None
    body, crc = raw[:-4], raw[-4:]
    if not body or zlib.crc32(body).to_bytes(4, "big") != crc:
        raise BadRequest(f"invalid or truncated ticket: {text[:40]!r}")
    if body[0] != version:
        raise BadRequest(
            f"unknown ticket version {body[0]}: expected a ticket created by `{source}` in this version of lessor"
        )
    try:
        fields = cbor2.loads(body[1:])
    except cbor2.CBORDecodeError, ValueError, TypeError:
        raise _invalid_ticket(text) from None
    if type(fields) is not list or tuple(map(type, fields)) != types:
        raise _invalid_ticket(text)
    return fields


def _invalid_ticket(text: str) -> BadRequest:
    return BadRequest(f"invalid ticket: {text[:40]!r}")
