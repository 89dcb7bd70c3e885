"""Validates the arguments of `spread`, and each list of shards."""

import os
from collections.abc import Callable, Iterable
from itertools import islice, pairwise
from typing import Any

from ....core import limits
from ....core.text import format_name
from ....core.wire.validation import check_path
from ...durations import Duration, mark_to_milliseconds, to_milliseconds, ttl_to_milliseconds
from ...errors import BadRequest
from ...resources import Name, to_exact_resource, to_path
from ...sansio.spread.formats import ID_BYTES, SHARDS_MAX, Key, Paths, make_key
from ...sansio.spread.host import Item, Terms
from ..arguments import check_count
from ..decorators.functions import accepts_arguments, is_coroutine_function, is_generator_function


def parse_terms(
    name: Name,
    *,
    namespace: str,
    holder: str,
    capacity: int | None,
    ttl: Duration | None,
    settle: Duration,
    overdue_after: Duration | None,
) -> Terms:
    paths, replica = Paths(to_exact_resource(name).path), os.urandom(ID_BYTES)
    check_path(paths.list_part(replica, 0))  # the longest path, apart from those of the shards
    return Terms(
        namespace,
        holder,
        replica,
        paths,
        SHARDS_MAX if capacity is None else min(SHARDS_MAX, check_count("capacity", capacity)),
        0 if ttl is None else ttl_to_milliseconds(ttl),
        to_milliseconds(settle, "settle", 0, limits.WAIT_MS_MAX),
        0 if overdue_after is None else mark_to_milliseconds(overdue_after, "overdue_after"),
    )


def check_handler(handler: object, *, allow_async: bool) -> None:
    """Raise BadRequest unless this API can run the handler to its end."""
    if not callable(handler) or not accepts_arguments(handler, 1):
        raise BadRequest(f"the handler must be a function that takes one shard, got {handler!r:.80}")
    if is_generator_function(handler):
        raise BadRequest("the handler is a generator, so its body would never run; remove the yield")
    if allow_async and not is_coroutine_function(handler):
        raise BadRequest(
            "the handler must be an `async def`; for a plain function, use lessor.spread, which runs it in a thread"
        )
    if not allow_async and is_coroutine_function(handler):
        raise BadRequest("the handler is a coroutine function; use `await lessor.aio.spread(...)`")


def find_list_function(shards: Any, *, allow_async: bool) -> Callable[[], Any] | None:
    """Return `shards` if it is a function that lists them, or None if it should be the list itself."""
    if isinstance(shards, Iterable) or not callable(shards):  # an enum is both
        return None
    if not accepts_arguments(shards, 0):
        raise BadRequest(f"the function that lists the shards must take no arguments, got {shards!r:.80}")
    if not allow_async and is_coroutine_function(shards):
        raise BadRequest("the function that lists the shards is a coroutine function; use lessor.aio.spread")
    function: Callable[[], Any] = shards
    return function


def collect_names(shards: object) -> object:
    """Run a lazy collection, such as a generator or a query, so that its errors are not taken for an invalid list."""
    if isinstance(shards, Iterable) and not isinstance(shards, str | bytes):
        return list(islice(shards, SHARDS_MAX + 1))
    return shards


def parse_items(names: object, paths: Paths) -> dict[Key, Item]:
    """Validate the result of `collect_names`, or raise BadRequest. A name that is repeated counts once."""
    if not isinstance(names, list):
        raise BadRequest(
            "shards must be a collection of names, such as range(12), or a function that returns one, got "
            f"{names!r:.80}"
        )
    if len(names) > SHARDS_MAX:
        raise BadRequest(f"at most {SHARDS_MAX} shards can be spread; let each shard cover several of your items")
    items: dict[tuple[str, ...], Item] = {}
    for name in names:
        try:
            path = to_path(name if isinstance(name, tuple) else (name,))
            check_path(paths.shard(path))
        except BadRequest as error:
            raise BadRequest(f"{name!r:.80} cannot name a shard: {error}") from None
        if not path:
            raise BadRequest("() cannot name a shard: it has no segments")
        if (first := items.setdefault(path, Item(name, path)).name) != name:
            raise BadRequest(f"the shards {first!r:.80} and {name!r:.80} have the same name, {format_name(path)}")
    for parent, child in pairwise(sorted(items)):
        if child[: len(parent)] == parent:
            raise BadRequest(
                f"the shards {format_name(parent)} and {format_name(child)} cannot run at the same time, because a "
                "lease on a path also covers the paths below it"
            )
    return {make_key(path): item for path, item in items.items()}
