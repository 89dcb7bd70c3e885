"""`Idempotency-Key` support. The nodes find the earlier request (see `core/state/commands/keyed_claims.py`)."""

import hashlib
import json
import re
from functools import partial
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from starlette.requests import Request

from ...client.aio.client import Client
from ...client.aio.denials import explain_denial
from ...client.errors import BadRequest, expect
from ...client.sansio.extensions.keyed_claims import KeyedClaims, KeyedRequest
from ...core import limits
from ...core.wire.commands import Claim, ClaimWithKey
from ...core.wire.results import ClaimInfo, Denied, KeyedClaim, KeyUsed
from ..errors import KeyReused, StillWaiting
from .requests import AcquireParams

KEY_PATTERN: Final = rf"[!#-~]([ !#-~]{{0,{limits.WEB_IDEMPOTENCY_KEY_CHARACTERS_MAX - 2}}}[!#-~])?"


def parse_idempotency_key(request: Request) -> str | None:
    """Return the request's idempotency key, if any. Raise BadRequest if it is invalid or the header is repeated."""
    values = request.headers.getlist("idempotency-key")
    if not values:
        return None
    match = re.fullmatch(f'("?)({KEY_PATTERN})\\1', values[0])
    if match is None or len(values) > 1:
        raise BadRequest(
            f"Idempotency-Key must be a single value of 1 to {limits.WEB_IDEMPOTENCY_KEY_CHARACTERS_MAX} printable "
            f"ASCII characters, such as a UUID; got {', '.join(values)!r:.80}"
        )
    return match[2]


class EarlierGrant(NamedTuple):
    token: int
    is_replay: bool  # False if this request has waited for it


class IdempotentAcquires:
    def __init__(self) -> None:
        self._claims: WeakKeyDictionary[Client, KeyedClaims] = WeakKeyDictionary()

    async def acquire(self, client: Client, key: str, params: AcquireParams) -> ClaimInfo | EarlierGrant:
        """Acquire a new lease, or return the one that was already granted for `key`."""
        connection, claim = client._connection, params.to_options().to_claim(params.namespace, "")  # noqa: SLF001
        if (claims := self._claims.get(client)) is None:
            claims = self._claims[client] = KeyedClaims(connection.protocol)
        operation = ClaimWithKey(hashlib.sha256(key.encode()).digest(), _compute_fingerprint(params, claim), claim)
        start = partial(claims.start, request := KeyedRequest(operation))
        result = await connection.request_leases(start, convert=lambda result: result, on_abandon=claims.abandon)
        match result:
            case KeyUsed(0):
                raise KeyReused
            case KeyUsed(token):
                return EarlierGrant(token, is_replay=not request.claim)
            case Denied():
                raise await explain_denial(client, claim, result)
        result = expect(result, KeyedClaim)
        if not result.status.token:
            raise StillWaiting(
                "the lease was not granted in time; to keep its place in the queue, repeat the request within "
                f"{limits.IDEMPOTENCY_GRACE_MS / 1000:g} seconds",
                indefinite=True,
            )
        status, path = result.status, claim.resources[0].path
        identity = status.claim, claim.namespace, path, status.phase, result.holder, 0, status.token
        times = status.ttl_ms, status.expires_at_ms - status.ttl_ms, status.expires_at_ms
        return ClaimInfo(*identity, *times, detached=True, data=claim.data, resources=claim.resources)


def _compute_fingerprint(params: AcquireParams, claim: Claim) -> bytes:
    """Hash what a retry must not change, which leaves out the timeout and the caller's address. The hash is stored."""
    resources = [(resource.path, int(resource.mode), resource.count, resource.limit) for resource in params.resources]
    fields = (params.namespace, resources, claim.ttl_ms, params.holder, params.data.hex())
    return hashlib.sha256(json.dumps(fields).encode()).digest()
