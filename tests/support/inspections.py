"""Generates valid inspection queries, with extreme and unrelated values in their fields."""

from collections.abc import Sequence
from random import Random

from lessor.core import limits
from lessor.core.wire.codec import INT_MAX
from lessor.core.wire.commands import Inspection, ListOverlapping, Query, ReadClaims
from lessor.core.wire.inspection import (
    SORT_ORDERS,
    Bound,
    ListBlockers,
    ReadActivity,
    ReadTimeline,
    Scope,
    Search,
    SortKey,
)


def random_inspection(rng: Random, namespace: str, path: tuple[str, ...], claims: Sequence[int]) -> Inspection | Query:
    """Return a query that may refer to this path or to one of these claims."""

    def number() -> int:
        return rng.choice((0, 0, 0, 0, 1, 3, INT_MAX))

    def rarely(*choices: str) -> str:
        return rng.choice(choices) if rng.random() < 0.2 else ""

    def bound() -> Bound:
        return (SortKey(number(), rng.choice(((), ("",), (namespace, *path))), number()),) if rng.random() < 0.2 else ()

    kind = rng.choice(("claims", *SORT_ORDERS))
    search = Search(
        kind,
        rng.choice(SORT_ORDERS[kind]),
        descending=rng.random() < 0.5,
        namespace=rarely(namespace),
        text=rarely("X", "/", "İ"),
        holder=rarely("h"),
        mode=rarely("write", "read", "count", "observe"),
        state=rarely("held", "waiting"),
        session=number(),
        after=bound(),
        before=bound(),
        cursor=number(),
        limit=rng.choice((1, 2, limits.LIST_PAGE_MAX)),
    )
    scope = Scope(*rng.choice((("", ()), (namespace, path))), rng.choice((1, 5_000, INT_MAX)), number())
    return rng.choice(
        (
            search,
            search,
            ListBlockers(rng.choice((*claims, number()))),
            ListOverlapping(namespace, path, number(), rng.choice((1, limits.CLAIMS_SEARCH_MAX))),
            ReadClaims(namespace, path, (*claims[-20:], number())),
            ReadTimeline(scope, rng.choice((1, 2, limits.TIMELINE_LANES_MAX)), rng.choice(((), path))),
            ReadActivity(scope, rng.choice((1, 7, 60))),
        )
    )
