"""What the keys of clients may do, as operators see and change it. There is no I/O here."""

from collections.abc import Iterable

from ..core import limits
from ..core.errors import BadRequest
from ..core.value import frozen
from ..core.wire.access import AS_BEFORE, EVERYWHERE, Allow, Grant, KeyInfo, KeyPage, ListKeys, Quota, Revoke, Right
from .errors import expect
from .operations import PreparedRequest, Steps, parse_changed
from .plain import plain
from .resources import Name, path_of


@frozen
class KeyRight:
    """A right: see, hold, manage or operate. Each includes those before it.

    `namespace` None: everywhere. It holds for `path` and everything below it, and () is the whole namespace.
    """

    right: str
    namespace: str | None
    path: tuple[str, ...]


@frozen
class KeyRule:
    """The public keys that are valid under a name, and what they may do.

    `sessions`, `claims` and `requests` a second are their quota; 0: any number. So is `bytes`, of which they
    have stored `bytes_used`.
    """

    name: str
    keys: tuple[str, ...]
    rights: tuple[KeyRight, ...]
    sessions: int = 0
    claims: int = 0
    requests: int = 0
    bytes: int = 0
    bytes_used: int = 0


def allow(
    name: str,
    key: str,
    right: str | None,
    namespace: str | None,
    under: Name | None,
    quota: tuple[int | None, int | None, int | None, int | None],
) -> PreparedRequest[bool]:
    """Add a key and a right, and change the quota: sessions, claims, requests a second, and bytes. None: as before."""
    if not key and right is None and quota == (None, None, None, None):
        raise BadRequest("give a key, a right or a quota")
    *counts, bytes_max = [AS_BEFORE if number is None else number for number in quota]
    return PreparedRequest(
        Allow(name, _key(key), _grants(right, namespace, under), Quota(*counts), bytes_max), parse=parse_changed
    )


def revoke(name: str, key: str, right: str | None, namespace: str | None, under: Name | None) -> PreparedRequest[bool]:
    """Remove a key, a right, or everything."""
    return PreparedRequest(Revoke(name, _key(key), _grants(right, namespace, under)), parse=parse_changed)


def rules() -> Steps[list[KeyRule]]:
    """Return all rules."""
    found: list[KeyRule] = []
    after = 0
    while True:
        page = expect((yield ListKeys(after, limits.KEYS_PAGE_MAX)), KeyPage)
        found += [key_rule(info) for info in page.keys]
        after = page.upto
        if not after:
            return found


def key_rule(info: KeyInfo) -> KeyRule:
    """Return the public form of a stored rule."""
    rights: Iterable[KeyRight] = (
        KeyRight(Right(grant.right).name.lower(), grant.namespace or None, grant.path) for grant in info.rule.grants
    )
    quota = info.rule.quota
    keys = tuple([key.hex() for key in info.rule.keys])
    return KeyRule(
        info.name, keys, tuple(rights), quota.sessions, quota.claims, quota.requests, info.bytes_max, info.bytes_used
    )


def _grants(right: str | None, namespace: str | None, under: Name | None) -> tuple[Grant, ...]:
    if right is None:
        return ()
    found = {each.name.lower(): each for each in Right}.get(plain(right))
    if found is None:
        raise BadRequest(f"a right must be see, hold, manage or operate, got {right!r:.80}")
    everywhere = namespace is None or found == Right.OPERATE
    return (Grant(found, EVERYWHERE if everywhere else str(plain(namespace)), () if under is None else path_of(under)),)


def _key(text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except (TypeError, ValueError):
        raise BadRequest("a public key must have 64 digits from 0 to f, as in its .pub file") from None
