"""Filters and sorts records for `Search`.

A node runs this on one slice of its records at a time, and a client on rows that it has to filter or sort itself.
A slice has thousands of records, so each filter is a single comprehension.
"""

import heapq
from collections.abc import Callable
from operator import attrgetter, itemgetter
from typing import Any, Final

from .bookkeeping import Listing
from .wire.codec import INT_MAX
from .wire.inspection import Search, SortKey
from .wire.labels import split_label
from .wire.resources import Mode

Key = tuple[int, tuple[str, ...], int]
"""The fields of a `SortKey`. Tuples are much faster to compare."""

KeyFunction = Callable[[Any], Key]

_FILL_SCALE: Final = 1_000_000
"""Sort keys are integers, so a semaphore's fill level is expressed in millionths. A semaphore that has been
shrunk can be any number of times over its limit."""


def _by_path(get_number: Callable[[Any], int]) -> KeyFunction:
    return lambda row: (get_number(row), (row.namespace, *row.path), 0)


_PATH_KEYS: Final = {
    "name": _by_path(lambda _: 0),
    "fill": _by_path(lambda semaphore: min(semaphore.units * _FILL_SCALE // semaphore.limit, INT_MAX)),
    **{name: _by_path(attrgetter(name)) for name in ("units", "limit", "waiting")},
}

_KEYS: Final[dict[str, dict[str, KeyFunction]]] = {
    "claims": {
        "claim": lambda claim: (claim.claim, (), 0),
        "age": lambda claim: (claim.since_ms, (), claim.claim),
        "name": lambda claim: (0, (claim.namespace, *claim.resources[0].path), claim.claim),
        "holder": lambda claim: (0, (claim.holder,), claim.claim),
        "token": lambda claim: (claim.token or INT_MAX, (), claim.claim),
    },
    "sessions": {
        "session": lambda session: (session.number, (), 0),
        "holder": lambda session: (0, (split_label(session.description).holder,), session.number),
        "host": lambda session: (0, (split_label(session.description).host,), session.number),
        "held": lambda session: (session.held, (), session.number),
        "waiting": lambda session: (session.waiting, (), session.number),
    },
    "namespaces": {
        "name": lambda namespace: (0, (namespace.name,), 0),
        "claims": lambda namespace: (namespace.claims, (namespace.name,), 0),
        "sessions": lambda namespace: (namespace.sessions, (namespace.name,), 0),
    },
    "semaphores": _PATH_KEYS,
    "ephemeral_semaphores": _PATH_KEYS,
    "queues": _PATH_KEYS,
}


_FIXED_SORTS: Final = {"claims": "claim", "sessions": "session", "namespaces": "name", "semaphores": "name"}
_COUNT_SORTS: Final = {"held", "waiting", "claims", "sessions", "units", "fill"}


def find_fixed_sort(query: Search) -> str | None:
    """If ordinary use moves rows within the query's order, return an order in which they stay in place."""
    moves_when_granted = query.sort in ("age", "token") and not query.state
    moves = query.sort == "expires" or query.sort in _COUNT_SORTS or moves_when_granted
    return _FIXED_SORTS.get(query.kind) if moves else None


def get_key_function(query: Search, expires_at: Callable[[Any], int] = attrgetter("expires_at_ms")) -> KeyFunction:
    """Return the function that computes a row's sort key. Waiting claims sort last by token and by expiry."""
    if query.sort == "expires":
        return lambda claim: (expires_at(claim) or INT_MAX, (), claim.claim)
    return _KEYS[query.kind][query.sort]


def filter_rows(rows: list[Any], query: Search) -> list[Any]:
    """Return the rows that match the query's filters. A claim may be a `ClaimRecord` or a `ClaimInfo`."""
    rows = _apply_filters(rows, query)  # first, because they cost less for each row and often leave few
    return _omit_bookkeeping(rows, query) if query.users_only and not query.session else rows


def _apply_filters(rows: list[Any], query: Search) -> list[Any]:
    text, namespace, session = query.text.lower(), query.namespace, query.session
    if query.kind == "namespaces":
        return [row for row in rows if text in row.name.lower() and namespace in ("", row.name)]
    if namespace:
        rows = [row for row in rows if row.namespace == namespace]
    if query.kind == "claims":
        return _filter_claims(rows, query)
    if query.kind == "sessions":
        rows = [row for row in rows if row.number == session] if session else rows
        return [row for row in rows if text in "\0".join(split_label(row.description)).lower()] if text else rows
    return [row for row in rows if text in "/".join(row.path).lower()] if text else rows


def _omit_bookkeeping(rows: list[Any], query: Search) -> list[Any]:
    listing = Listing(text=query.text)
    match query.kind:
        case "claims":
            return [row for row in rows if listing.shows_claim(row.resources)]
        case "queues":  # the scan has already omitted waiting probes
            return [row for row in rows if listing.shows_resource(row.path, Mode.WRITE)]
        case _:
            return rows


def _filter_claims(claims: list[Any], query: Search) -> list[Any]:
    if query.state == "held":
        claims = [claim for claim in claims if claim.token]
    elif query.state == "waiting":
        claims = [claim for claim in claims if not claim.token]
    if session := query.session:
        claims = [claim for claim in claims if claim.session == session]
    if holder := query.holder:
        claims = [claim for claim in claims if claim.holder == holder]
    if query.mode:
        mode = Mode[query.mode.upper()].value
        claims = [claim for claim in claims if claim.resources[0].mode == mode]
    if text := query.text.lower():
        listing, is_complete = Listing(text=text), not query.users_only
        matches = {
            claim.claim: claim
            for claim in claims
            for resource in claim.resources
            if text in claim.holder.lower()
            # A marker is a long random number, which would match most searches for a short one.
            or (
                text in "/".join(resource.path).lower()
                and (is_complete or listing.shows_resource(resource.path, resource.mode))
            )
        }
        claims = list(matches.values())
    return claims


def select_rows(rows: list[Any], query: Search, get_key: KeyFunction, count: int) -> list[Any]:
    """Return the first `count` rows between the query's bounds, in its sort order."""
    lower, upper = (query.before, query.after) if query.descending else (query.after, query.before)
    low, high = to_key(lower[0]) if lower else (-1, (), 0), to_key(upper[0]) if upper else (INT_MAX + 1, (), 0)
    # Rows tend to be in ascending order, and a heap is fastest if the best rows come first.
    ordered = reversed(rows) if query.descending else rows
    keyed = ((key, row) for row in ordered if low < (key := get_key(row)) < high)  # a key costs more than all the rest
    return [row for _, row in (heapq.nlargest if query.descending else heapq.nsmallest)(count, keyed, itemgetter(0))]


def to_key(key: SortKey) -> Key:
    return key.number, key.words, key.record
