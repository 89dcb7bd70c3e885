"""Requests that read and change the access rules of client keys. This module does no I/O."""

from ..core import limits
from ..core.errors import BadRequest
from ..core.value import frozen
from ..core.wire.access import ALL_NAMESPACES, UNCHANGED, Allow, Grant, KeyInfo, KeyPage, ListKeys, Quota, Revoke, Right
from .normalization import normalize
from .operations import PreparedRequest, Steps, parse_changed, read_pages
from .resources import Name, to_path
from .warnings import warn_caller


@frozen
class KeyRight:
    """A right granted to a key: see, hold, manage or operate. Each implies the ones before it.

    The right applies to `path` and everything below it. An empty path stands for the whole namespace, and a `namespace`
    of None for all namespaces.
    """

    right: str
    namespace: str | None
    path: tuple[str, ...]


@frozen
class KeyRule:
    """The public keys registered under a name, with their rights and quotas.

    `sessions`, `claims`, `requests` (per second) and `bytes` are quotas, where 0 means unlimited. `bytes_used` is the
    amount currently stored.
    """

    name: str
    keys: tuple[str, ...]
    rights: tuple[KeyRight, ...]
    sessions: int = 0
    claims: int = 0
    requests: int = 0
    bytes: int = 0
    bytes_used: int = 0


def allow_key(
    name: str,
    key: str,
    right: str | None,
    namespace: str | None,
    under: Name | None,
    quota: tuple[int | None, int | None, int | None, int | None],
) -> PreparedRequest[bool]:
    """Add a key and a right, and set the quota.

    `quota` is (sessions, claims, requests per second, bytes). None leaves a value unchanged.
    """
    if not key and right is None and quota == (None, None, None, None):
        raise BadRequest("specify a key, a right or a quota")
    if right == "operate" and namespace is not None:
        problem = f"the operate right is cluster-wide, not limited to {namespace!r}"
        warn_caller(f"{problem}; omit the namespace, or grant the manage right")
    *count_limits, bytes_max = [UNCHANGED if number is None else number for number in quota]
    return PreparedRequest(
        Allow(name, _parse_key(key), _make_grants(right, namespace, under), Quota(*count_limits), bytes_max),
        parse=parse_changed,
    )


def revoke_key(
    name: str, key: str, right: str | None, namespace: str | None, under: Name | None
) -> PreparedRequest[bool]:
    """Remove a key or a right, or the whole rule if neither is given."""
    if not key and right is None and (namespace is not None or under is not None):
        raise BadRequest("namespace and under set the scope of a right; pass right, or omit them to revoke everything")
    return PreparedRequest(Revoke(name, _parse_key(key), _make_grants(right, namespace, under)), parse=parse_changed)


def list_keys() -> Steps[list[KeyInfo]]:
    pages = yield from read_pages(KeyPage, lambda cursor: ListKeys(cursor, limits.KEYS_PAGE_MAX))
    return [info for page in pages for info in page.keys]


def to_key_rule(info: KeyInfo) -> KeyRule:
    """Convert a stored rule to its public form."""
    rights = tuple(
        KeyRight(Right(grant.right).name.lower(), grant.namespace or None, grant.path) for grant in info.rule.grants
    )
    quota = info.rule.quota
    keys = tuple([key.hex() for key in info.rule.keys])
    return KeyRule(
        info.name, keys, rights, quota.sessions, quota.claims, quota.requests, info.bytes_max, info.bytes_used
    )


def _make_grants(right: str | None, namespace: str | None, under: Name | None) -> tuple[Grant, ...]:
    if right is None:
        return ()
    parsed = {member.name.lower(): member for member in Right}.get(normalize(right))
    if parsed is None:
        raise BadRequest(f"a right must be see, hold, manage or operate, got {right!r:.80}")
    is_global = namespace is None or parsed == Right.OPERATE
    return (
        Grant(
            parsed, ALL_NAMESPACES if is_global else str(normalize(namespace)), () if under is None else to_path(under)
        ),
    )


def _parse_key(text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except TypeError, ValueError:
        raise BadRequest("a public key must be 64 hexadecimal digits, as in its .pub file") from None
