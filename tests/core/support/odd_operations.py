"""Builds any operation from its declared types, with arguments that are valid but odd.

An operation starts out plausible: its fields refer to a record of the state, found by field name. Some fields are then
made empty, extreme or repetitive, as far as validation allows. No operation has code of its own here, so a new one is
generated as soon as it is part of `Operation`.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import MISSING, fields, is_dataclass, replace
from random import Random
from typing import Any, get_args

from lessor.core import limits
from lessor.core.errors import BadRequest
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import ClaimRecord
from lessor.core.wire.access import Allow, Grant, Revoke, Right
from lessor.core.wire.causes import REPORTABLE
from lessor.core.wire.codec import INT_MAX
from lessor.core.wire.commands import (
    ANY_VERSION,
    FOREVER,
    KEEP,
    AdjustPermit,
    Amend,
    AttachSession,
    Claim,
    ClaimAny,
    ClaimPermits,
    Operation,
    Transact,
    Unblock,
)
from lessor.core.wire.inspection import CLAIM_STATES, SORT_ORDERS, Search
from lessor.core.wire.resources import ALL_FREE, MARKER_DATA_PREFIX, MARKER_SUFFIX, Mode, Resource, covers
from lessor.core.wire.results import RECORD_KINDS
from lessor.core.wire.validation import check_operation
from lessor.core.wire.verifiers import derive_verifier

from ...support.wire_values import Shape, shape, shapes

OPERATIONS: tuple[type, ...] = get_args(Operation)
KEY_NAMES = ("ann", "ben")
"""The key names that clients use. Rules are also made for others."""

PATHS = (("a",), ("b",), ("a", "b"), ("a", "c"), ("a", "b", "c"), ("s",), ("s", "t"), ("a" + MARKER_SUFFIX,), ())
CLAIMED_PATHS = (*PATHS, *((name, "x") for name in "cdefghijklmn"))
RESOURCE_KINDS = (
    *[(Mode.WRITE, 0, 0)] * 5,
    *[(Mode.READ, 0, 0)] * 2,
    (Mode.OBSERVE, 0, 0),
    *((Mode.COUNT, count, limit) for count, limit in ((1, 0), (1, 2), (2, 3), (ALL_FREE, 2))),
)
POOLS = tuple(tuple(map(Resource, sorted(paths))) for paths in (PATHS[:2], PATHS[1:4], PATHS[2:7], CLAIMED_PATHS))
UNITS_OF_A_SEMAPHORE = tuple((Mode.COUNT, count, 0) for count in (1, 1, 2, ALL_FREE))

SECRETS = (b"1" * 16, b"2" * 16)

PLAUSIBLE: dict[Any, tuple[Any, ...]] = {
    "namespace": ("default", "default", "default", "n"),
    "name": ("default", "n", "n", "m"),
    "path": PATHS,
    "exclude": PATHS,
    "secrets": SECRETS,
    "verifier": tuple(map(derive_verifier, SECRETS)),
    "holder": ("h1", "h2"),
    "entity": ("e1", "e2"),
    "description": ("", "pid 7 on host-1", "worker"),
    "kind": (*RECORD_KINDS, *SORT_ORDERS),
    "sort": tuple(order for orders in SORT_ORDERS.values() for order in orders),
    "state": CLAIM_STATES,
    "mode": tuple(mode.name.lower() for mode in Mode),
    "right": tuple(map(int, Right)),
    "loss": ("", "", *REPORTABLE),
    "mark_ms": (0, 0, 0, 300, 60_000),
    "once": (False, False, True),
    "any_of": (False, False, True),
    "version": (0, ANY_VERSION),
    "ttl_ms": (0, 300, 3_000, 60_000, 60_000),
    "wait_ms": (0, 500, 5_000, FOREVER, FOREVER),
    "timeout_ms": (2_000, 60_000, 60_000),
    "after": (0, 0, 0, 2, 20),
    "limit": (1, 2, 3, 50),
    "bytes_max": (0, 2_000, 20_000),
    "max_hold_ms": (0, 0, 2_000, 100_000),
    "default_ttl_ms": (0, 500, 60_000, KEEP),
    "ttl_max_ms": (0, 3_000, 60_000, KEEP),
    "claims_max": (0, 0, 5, 100),
    (Amend, "count"): (KEEP, KEEP, 1, 2),
    (Amend, "wait_ms"): (KEEP, 0, 500, FOREVER),
    (Claim, "detached"): (False, False, False, True),
    (Claim, "data"): (b"", b"", MARKER_DATA_PREFIX, b"x" * 700),
    (Claim, "chain"): (0, 1, 1, 1, 2),
    (ClaimAny, "detached"): (False, False, False, True),
    (ClaimAny, "count"): (1, 1, 2),
    (ClaimAny, "resources"): POOLS,
    (ClaimPermits, "resources"): tuple(
        tuple(Resource(name.path, int(Mode.COUNT), 1, 2) for name in pool[-2:]) for pool in POOLS
    ),
    (ClaimPermits, "windows_ms"): ((300, 300), (60_000, 300), (1_000, 3_000)),
    (Grant, "namespace"): ("", "default", "default", "n"),
    (Grant, "path"): ((), (), ("a",), ("a", "b"), ("s",)),
    (Search, "text"): ("a", "H1", "host"),
    **{(kind, "name"): (*KEY_NAMES, *KEY_NAMES, *(f"key-{n}" for n in range(8))) for kind in (Allow, Revoke)},
    **{(kind, "key"): (b"", *(bytes([n]) * limits.PUBLIC_KEY_BYTES for n in (1, 2))) for kind in (Allow, Revoke)},
}
"""Values that make operations collide and succeed, by field name, or by class and field name."""

LENGTHS = {"checks": (0, 0, 0, 1, 1, 2), "steps": (0, 1, 1, 2, 2, 2, 3, 4)}
"""One failed check declines a transaction, and its steps can only interfere if there are several."""

LIMITS = sorted({value for name, value in vars(limits).items() if name.isupper() and type(value) is int})
ODD_TEXTS = ("", " ", "/", "'\"\\", "%s{0}", "\0", "\u00a0", "\u202e", "\U0010ffff", "İß", MARKER_SUFFIX, "default")
SMALLEST = (0, 1, limits.TTL_MS_MIN, limits.SESSION_TIMEOUT_MS_MIN)
ATTEMPTS = 40

Change = Callable[[Any, Shape], Any]


def is_valid(operation: Any) -> bool:
    try:
        check_operation(operation)
    except BadRequest:
        return False
    return True


class OddOperations:
    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._state = StateMachine()
        self._subject: dict[Any, Any] = {}
        self._past_subjects: deque[dict[Any, Any]] = deque(maxlen=30)
        self._session = 0

    def build(self, kind: type, state: StateMachine, session: int) -> Any:
        """Return an operation for a client in `session`. A few are invalid, which the gateway must notice."""
        rng, self._state, self._session = self._rng, state, session
        for _ in range(ATTEMPTS):
            self._choose_subject(kind)
            if is_valid(operation := self._plausible_instance(kind)):
                break
        style = rng.random()
        if style < 0.5:
            return operation
        if style < 0.62:
            return _minimize(operation, is_valid)
        if style < 0.72:
            return self._distort(operation, self._smallest, 0.5)
        if style < 0.75:
            for _ in range(rng.choice((1, 2))):  # a list of the largest items takes two rounds
                operation = self._distort(operation, self._largest, 0.7)
            return operation
        return self._distort(operation, self._odd, rng.choice((0.2, 0.5)))

    # --- plausible values --------------------------------------------------------------------------------------------

    def _choose_subject(self, kind: type) -> None:
        """Choose the record that the next fields refer to. One that was chosen earlier may be gone by now."""
        if self._past_subjects and self._rng.random() < 0.1:
            self._subject = self._rng.choice(self._past_subjects)
        elif records := self._find_records(kind):
            self._subject = self._describe(self._rng.choice(records))
            self._past_subjects.append(self._subject)
        else:
            self._subject = {}

    def _find_records(self, kind: type) -> list[Any]:
        """Return records that suit an operation: usually those of the table that it is named after, or claims."""
        rng, tables = self._rng, self._state.tables
        if rng.random() < 0.15:
            return rng.choice(list(tables.values())).records()
        if kind.__name__.startswith("Create"):
            return []
        if kind is Claim and rng.random() < 0.6:  # otherwise all claims would end up on one path
            return tables["semaphores"].records() if rng.random() < 0.3 else []
        if kind is AdjustPermit:
            return tables["marks"].records()
        if kind is Unblock:
            return tables["lapses"].records()
        needs_grant = bool(shapes(kind).keys() & {"token", "tokens", "steps"})
        for name, table in tables.items():
            if name.removesuffix("s") in kind.__name__.lower() and rng.random() < 0.8:
                records = [record for record in table.records() if not needs_grant or self._find_grant(record)]
                if records:
                    return records
        claims = [claim for claim in self._state.claims.records() if claim.token or not needs_grant]
        if rng.random() < 0.5:
            claims = [claim for claim in claims if not claim.token] or claims
        return [claim for claim in claims if claim.session == self._session and rng.random() < 0.7] or claims

    def _describe(self, record: Any) -> dict[Any, Any]:
        """Return the fields of a record and of the records related to it."""
        rng, state = self._rng, self._state
        subject = {field.name: getattr(record, field.name) for field in fields(record)}
        subject.pop("data", None)
        subject.pop("verifier", None)
        if resources := subject.pop("resources", ()):
            subject["path"] = rng.choice(resources).path
        location = subject.get("namespace"), subject.get("path")
        if "claim" not in subject and (grant := self._find_grant(record)):
            subject |= {name: getattr(grant, name) for name in ("claim", "token", "session")}
        if register := state.registers.table.lookup(location):
            subject["version"] = register.version
        if "last_session" in subject and not subject["session"]:
            subject |= {"session": subject["last_session"], "attach": subject["last_attach"]}
        if entities := subject.get("entities"):
            subject["entity"] = rng.choice(entities)
        if session := state.open_sessions.get(subject.get("session", 0)):
            subject |= {"key": session.record.key, "attach": session.record.attach}
            subject["new_key"] = rng.choice(state.open_sessions.records()).key if rng.random() < 0.2 else None
            subject["numbers"] = rng.choice([1, *session.replies])
        if rules := state.access.rules:
            name, rule = rng.choice(list(rules.items()))
            subject |= {(Revoke, "name"): name} | ({(Revoke, "grants"): rng.choice(rule.grants)} if rule.grants else {})
        return subject

    def _find_grant(self, record: Any) -> ClaimRecord | None:
        """Return a grant that covers the path of a record, if it has a path."""
        grants = (claim for claim in self._state.claims.records() if claim.token and hasattr(record, "path"))
        for grant in grants:
            if grant.namespace == record.namespace and any(covers(r, Resource(record.path)) for r in grant.resources):
                return grant
        return None

    def _plausible_instance(self, kind: type) -> Any:
        rng = self._rng
        if kind is Resource:
            kinds = UNITS_OF_A_SEMAPHORE if "limit" in self._subject else RESOURCE_KINDS
            path = (
                self._subject["path"] if "path" in self._subject and rng.random() < 0.8 else rng.choice(CLAIMED_PATHS)
            )
            return Resource(path, *map(int, rng.choice(kinds)))
        optional = {field.name for field in fields(kind) if field.default is not MISSING}
        share = rng.choice((0.2, 0.5, 0.9))
        chosen = {name: spec for name, spec in shapes(kind).items() if name not in optional or rng.random() < share}
        return kind(**{name: self._plausible(kind, name, spec) for name, spec in chosen.items()})

    def _plausible(self, owner: type, name: str, spec: Shape) -> Any:
        rng, subject = self._rng, self._subject
        for key in ((owner, name), name):
            known = subject.get(key, subject.get(name.removesuffix("s")) if key == name else None)
            if _has_shape(known, spec) and rng.random() < (0.5 if owner is Claim else 0.9):
                return known + 1 if (owner, name) == (AttachSession, "attach") and rng.random() < 0.8 else known
            if key in PLAUSIBLE and _has_shape(choice := rng.choice(PLAUSIBLE[key]), spec):
                return choice
        if spec.kind is tuple:
            items = []
            for _ in range(min(spec.bound, rng.choice(LENGTHS.get(name, (0, 0, 1, 1, 1, 1, 1, 2, 3))))):
                if items and rng.random() < 0.5 and owner is not Transact:
                    self._choose_subject(owner)
                items.append(self._plausible(owner, name, shape(spec.item)))
            return tuple(items)
        if spec.kind is bool:
            return rng.random() < 0.5
        if spec.kind is int:
            return rng.choice((0, 1, 500, 2_000, 60_000) if name.endswith("_ms") else (0, 1, 1, 2, 3, 10))
        if spec.kind is str:
            return rng.choice(("a", "b"))
        if spec.kind is bytes:
            return rng.randbytes(spec.bound if name.endswith("key") else min(spec.bound, rng.choice((0, 0, 3, 700))))
        kind = rng.choice(spec.kind)
        if len(spec.kind) > 1 and rng.random() < 0.25:  # most parts of a transaction act on the same record
            self._choose_subject(kind)
        return self._plausible_instance(kind)

    # --- odd values --------------------------------------------------------------------------------------------------

    def _distort(self, operation: Any, change: Change, share: float) -> Any:
        """Change a share of the fields, one at a time, and keep the changes that leave the operation valid."""
        rng = self._rng
        specs = list(shapes(type(operation)).items())
        for name, spec in rng.sample(specs, len(specs)):
            if rng.random() < share:
                for _ in range(3):
                    changed = replace(operation, **{name: self._change_part(getattr(operation, name), spec, change)})
                    if is_valid(changed) or rng.random() < 0.01:
                        operation = changed
                        break
        return operation

    def _change_part(self, value: Any, spec: Shape, change: Change) -> Any:
        """Change a value, or something inside it."""
        rng = self._rng
        if is_dataclass(value):
            specs = shapes(type(value))
            names = rng.sample(list(specs), rng.choice((1, len(specs))))
            return replace(value, **{n: self._change_part(getattr(value, n), specs[n], change) for n in names})
        if spec.kind is tuple and value and rng.random() < 0.4:
            index = rng.randrange(len(value))
            return (*value[:index], self._change_part(value[index], shape(spec.item), change), *value[index + 1 :])
        return change(value, spec)

    def _smallest(self, _value: Any, spec: Shape) -> Any:
        return self._rng.choice((0, *SMALLEST)) if spec.kind is int else spec.kind()

    def _largest(self, value: Any, spec: Shape) -> Any:
        rng = self._rng
        if spec.kind is int:
            return rng.choice((INT_MAX, INT_MAX - 1, rng.choice(LIMITS), rng.choice(LIMITS[-20:])))
        if spec.kind is str:
            letter = rng.choice("x'İ😀")
            return letter * (spec.bound // len(letter.encode()))
        if spec.kind is bytes:
            return b"\xff" * spec.bound
        if spec.kind is tuple and value:
            return tuple(self._vary(value[index % len(value)], index) for index in range(spec.bound))
        return value

    def _vary(self, item: Any, index: int) -> Any:
        """Return a different item for each index, since many lists must not have duplicates."""
        if hasattr(item, "path"):
            return replace(item, path=(*item.path[: limits.PATH_SEGMENTS_MAX - 1], str(index)))
        if isinstance(item, str):
            return str(index).ljust(limits.PATH_BYTES_MAX // limits.PATH_SEGMENTS_MAX if len(item) % 2 else 0, "x")
        return min(item + index, INT_MAX) if type(item) is int else item

    def _odd(self, value: Any, spec: Shape) -> Any:
        rng = self._rng
        if rng.random() < 0.3:
            return rng.choice((self._smallest, self._smallest, self._largest))(value, spec)
        if spec.kind is int:
            near = rng.choice((value, value, 1, self._state.revision, rng.choice(LIMITS)))
            return min(max(near + rng.choice((-1, 0, 1)), 0), INT_MAX)
        if spec.kind is str:
            return rng.choice(ODD_TEXTS)
        if spec.kind is tuple:
            return (value * 2)[: spec.bound]
        return not value if spec.kind is bool else rng.randbytes(rng.choice((1, spec.bound)))


def _minimize(whole: Any, accepts: Callable[[Any], bool]) -> Any:
    """Give each field the smallest value that is accepted, including the fields of nested classes."""
    for name, spec in shapes(type(whole)).items():

        def accepts_field(value: Any, whole: Any = whole, name: str = name) -> bool:
            return accepts(replace(whole, **{name: value}))

        if is_dataclass(value := getattr(whole, name)):
            value = _minimize(value, accepts_field)
        else:
            value = next(filter(accepts_field, SMALLEST if spec.kind is int else [spec.kind()]), value)
        whole = replace(whole, **{name: value})
    return whole


def _has_shape(value: Any, spec: Shape) -> bool:
    if spec.kind is tuple:
        return type(value) is tuple and all(_has_shape(item, shape(spec.item)) for item in value)
    if type(value) in (str, bytes):
        return type(value) is spec.kind and len(value if spec.kind is bytes else value.encode()) <= spec.bound
    return type(value) is spec.kind or (type(spec.kind) is tuple and type(value) in spec.kind)
