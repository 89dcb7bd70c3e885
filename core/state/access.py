"""The rules of access in the replicated state: which keys are valid under which name, and what they may do."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import TypeVar

from .. import limits
from ..permissions import Lookup, Need, allows, missing
from ..wire.access import (
    AS_BEFORE,
    NO_QUOTA,
    RULES,
    AccessRule,
    Allow,
    Grant,
    KeyInfo,
    KeyPage,
    ListKeys,
    Quota,
    Revoke,
    Right,
)
from ..wire.codec import decode, encode
from ..wire.results import NOT_ALLOWED, TOO_MANY, Done, Failed, Result
from .claims import Claims
from .context import Context, failed
from .records import ClaimRecord, RegisterRecord
from .registers import Registers
from .sessions import Sessions

Sight = Callable[[str, tuple[str, ...]], bool]
"""Returns whether a client may see a path of a namespace."""

T = TypeVar("T")

NO_RULE = AccessRule((), ())


def all_visible(_namespace: str, _path: tuple[str, ...]) -> bool:
    """Let a client see everything."""
    return True


def refusal_name(need: Need) -> tuple[str, ...]:
    """Return what a refusal names. With more segments than a path may have, no node could read the kept refusal."""
    return (need.namespace, *need.path)[: limits.PATH_SEGMENTS_MAX]


class _Lookup(Lookup):
    """Resolves the tokens and numbers in one command."""

    def __init__(self, claims: Claims, sessions: Sessions, who: str, session: int) -> None:
        self.session = session
        self._claims = claims
        self._sessions = sessions
        self._who = who

    def lease(self, token: int, /) -> Iterable[ClaimRecord]:
        return filter(None, (self._claims.granted(token),))

    def claim(self, number: int, /) -> Iterable[ClaimRecord]:
        return self._records((number,))

    def claims_on(self, namespace: str, path: tuple[str, ...], /) -> Iterable[ClaimRecord]:
        queues = self._claims.queues.get(namespace)
        return () if queues is None else self._records(sorted(queues.claims_on(path)))

    def claims_of(self, session: int, /) -> Iterable[ClaimRecord]:
        found = self._sessions.get(session)
        # sorted, since the refusal names the first one, and a restored session has them in another order (P1)
        return () if found is None else self._records(sorted(found.claims))

    def foreign_claims(self, session: int, among: Sequence[int] | None = None, /) -> Iterable[ClaimRecord]:
        found = self._sessions.get(session)
        if found is None or found.record.owner == self._who:
            return ()
        claims = self.claims_of(session) if among is None else self._records(among)
        return (claim for claim in claims if claim.session == session and claim.owner != self._who)

    def namespace_of(self, session: int, /) -> Iterable[str]:
        found = self._sessions.get(session)
        return () if found is None else (found.record.namespace,)

    def _records(self, numbers: Iterable[int]) -> Iterable[ClaimRecord]:
        return filter(None, map(self._claims.all.get, numbers))


class Access:
    """The rules by name. They are stored as registers of the namespace `RULES`."""

    def __init__(self, context: Context, registers: Registers, claims: Claims, sessions: Sessions) -> None:
        """Start without rules."""
        self.rules: dict[str, AccessRule] = {}
        """By name. A new object after each change, so that other threads can read it."""
        self._context = context
        self._table = registers.table
        self._claims = claims
        self._sessions = sessions

    def restore(self) -> None:
        """Read the rules from restored registers."""
        self._use(
            {record.path[0]: decode(record.data) for record in self._table.records() if record.namespace == RULES}
        )

    def _use(self, rules: dict[str, AccessRule]) -> None:
        self.rules = rules
        self._context.quotas = {name: rule.quota for name, rule in rules.items() if rule.quota != NO_QUOTA}
        self._context.byte_quotas = {name: most for name, rule in rules.items() if (most := _bytes_max(rule))}

    # --- deciding ----------------------------------------------------------------------------------------------------

    def refusal(self, who: str, operation: object, session: int = 0) -> Failed | None:
        """Return why a client with this name may not do this in a session, None if it may."""
        lookup = _Lookup(self._claims, self._sessions, who, session)
        need = missing(self._grants(who), operation, lookup, self._context.header.version)
        if need is None:
            return None
        return failed(NOT_ALLOWED, f"needs_{Right(need.right).name.lower()}", name=refusal_name(need))

    def sight(self, who: str) -> Sight:
        """Return what a client with this name may see."""
        grants = self._grants(who)
        return lambda namespace, path: allows(grants, Need(Right.SEE, namespace, path))

    def _grants(self, who: str) -> tuple[Grant, ...]:
        return self.rules.get(who, NO_RULE).grants

    # --- changing ----------------------------------------------------------------------------------------------------

    def allow(self, operation: Allow) -> Result:
        """Add a key and rights to a name, and change its quota."""
        before = self.rules.get(operation.name, NO_RULE)
        keys = _with(before.keys, (operation.key,) if operation.key else ())
        grants = _with(before.grants, operation.grants)
        if operation.name not in self.rules and len(self.rules) >= limits.KEY_NAMES_MAX:
            return failed(TOO_MANY, "key_names", limits.KEY_NAMES_MAX)
        if len(keys) > limits.KEYS_PER_NAME_MAX or len(grants) > limits.GRANTS_PER_KEY_MAX:
            return failed(TOO_MANY, "key_rules", limits.KEYS_PER_NAME_MAX, limits.GRANTS_PER_KEY_MAX)
        quota, bytes_max = _changed(before.quota, operation.quota), _new(before.bytes_max, operation.bytes_max)
        return self._put(operation.name, AccessRule(keys, grants, quota, bytes_max), "key_allowed")

    def revoke(self, operation: Revoke) -> Result:
        """Remove a key or rights from a name, or all of it."""
        before = self.rules.get(operation.name)
        if before is None:
            return Done(changed=False)
        keys = tuple([key for key in before.keys if key != operation.key])
        grants = tuple([grant for grant in before.grants if grant not in operation.grants])
        rule = replace(before, keys=keys, grants=grants) if operation.key or operation.grants else NO_RULE
        return self._put(operation.name, rule, "key_revoked")

    def _put(self, name: str, rule: AccessRule, kind: str) -> Result:
        if rule == self.rules.get(name):
            return Done(changed=False)
        key = (RULES, (name,))
        if rule == NO_RULE:
            self._table.drop(key)
            self._use({other: kept for other, kept in self.rules.items() if other != name})
            self._context.emit(kind, holder=name)
            return Done(changed=True)
        data = encode(rule)
        if len(data) > limits.DATA_BYTES_MAX:
            return failed(TOO_MANY, "key_rules", limits.KEYS_PER_NAME_MAX, limits.GRANTS_PER_KEY_MAX)
        record = self._table.of(key) or RegisterRecord(self._context.next_item(), *key, 0, 0, b"")
        self._context.emit(kind, holder=name)
        record.version, record.data = self._context.header.revision, data
        self._table.put(key, record)
        self._use({**self.rules, name: rule})
        return Done(changed=True)

    # --- reading -----------------------------------------------------------------------------------------------------

    def page(self, query: ListKeys) -> KeyPage:
        """Return a page of the rules."""
        found = sorted((record.number, name) for name in self.rules if (record := self._table.of((RULES, (name,)))))
        later = [(number, name) for number, name in found if number > query.after]
        page = later[: min(query.limit, limits.KEYS_PAGE_MAX)]
        infos = tuple([self.info(name, number) for number, name in page])
        return KeyPage(infos, page[-1][0] if len(page) < len(later) else 0)

    def info(self, name: str, number: int = 0) -> KeyInfo:
        """Return the rule of a name, with how many bytes it may use, and does."""
        used = self._context.size.of_owner.get(name, 0)
        return KeyInfo(number, name, self.rules[name], self._context.bytes_max(name), used)


def _bytes_max(rule: AccessRule) -> int:
    """Whoever gives a key any quota wants to protect the others from it, so it must not be able to fill the state."""
    return rule.bytes_max or (limits.STATE_BYTES_MAX // limits.KEY_SHARE_OF_STATE if rule.quota != NO_QUOTA else 0)


def _changed(quota: Quota, change: Quota) -> Quota:
    return Quota(
        _new(quota.sessions, change.sessions), _new(quota.claims, change.claims), _new(quota.requests, change.requests)
    )


def _new(before: int, after: int) -> int:
    return before if after == AS_BEFORE else after


def _with(before: tuple[T, ...], added: tuple[T, ...]) -> tuple[T, ...]:
    return tuple(dict.fromkeys((*before, *added)))
