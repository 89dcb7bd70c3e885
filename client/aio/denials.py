"""Explains why the service denied a claim that was not allowed to wait."""

import os
from collections.abc import Sequence

from ...core.text import format_name
from ...core.variables import list_enclosing_tokens
from ...core.wire import causes
from ...core.wire.commands import FOREVER, Claim, ClaimAny, Describe, ListTombstones, Operation, Validate
from ...core.wire.resources import Resource
from ...core.wire.results import ClaimPage, Denied, RecordPage, Result, TombstoneInfo, Valid
from ..clock import now_ms
from ..errors import AcquireTimeout, LessorError, LockMisused, make_acquire_timeout
from ..resources import format_pool, format_resources
from ..sansio.causes import NESTING_RULE, describe_relative
from ..shared import parent_leases
from ..shared.settings.inheritance import is_starting
from ..shared.task_leases import find_blocker
from .admin import AdminClient

LOOKUP_TIMEOUT_MS = 1_000
"""How long the lookup of a blocker may take. The outcome is already known, and the lookup only adds detail."""

_LOOKUPS_MAX = 64
"""For how many names of a pool a worker looks for its parent's leases."""


async def explain_denial(client: AdminClient, claim: Claim | ClaimAny, denial: Denied) -> AcquireTimeout:
    """Return the error for a denied claim.

    A denial names the blocking holder, but not the path that it holds. If that path may be a parent or a child of the
    requested one, an extra request looks it up, because users rarely expect such a conflict.
    """
    # A denial that has paths, but neither a holder nor a lock delay, means that a path below them is held or awaited.
    is_below = bool(denial.paths) and not (denial.holder or denial.tombstones)
    # Otherwise the holder may hold a parent. That is worth a lookup only for a path with several segments.
    paths = denial.paths if is_below else [each.path for each in claim.resources if denial.holder and each.path[1:]]
    relative = ""
    if paths and client._connection.admit_lookup():
        relative = await look_up_relative(client, claim.resources, paths[0], denial.token)
    if isinstance(claim, ClaimAny):  # the denial's own reason covers only one name of the pool
        reason = "the names are held, or awaited by earlier callers"
        detail = relative and f"; {relative}; {NESTING_RULE}"
        text = f"{format_pool(claim.resources, claim.count)} was not granted: {reason}{detail}"
        return make_acquire_timeout(text, is_nested=bool(relative))
    is_nested = bool(relative) or is_below
    reason = f"{relative or denial.reason}; {NESTING_RULE}" if is_nested else denial.reason
    text = f"{format_resources(claim.resources)} is not free{reason and f': {reason}'}"
    is_restore = causes.RESTORED in [tombstone.cause for tombstone in denial.tombstones]
    return make_acquire_timeout(text, is_nested=is_nested, is_restore=is_restore)


async def is_caused_by_restore(client: AdminClient, error: AcquireTimeout, path: tuple[str, ...]) -> bool:
    """Return whether a restore has kept a path from being granted. After a wait, that takes a request."""
    if (known := error._is_caused_by_restore) is not None:
        return known
    result = await _look_up(client, ListTombstones(client.namespace, path, 0))
    records = result.records if isinstance(result, RecordPage) else ()
    return causes.RESTORED in [record.tombstone.cause for record in records if isinstance(record, TombstoneInfo)]


async def refuse_skip_below_own_lock(client: AdminClient, path: tuple[str, ...]) -> None:
    """Raise LockMisused if a skipped job's lock belongs to a `lessor lock` that has started this process.

    Every call would be skipped, on every host, and look like a success. The variables alone prove nothing, because a
    daemon keeps them after that lease has ended.
    """
    if not (tokens := list_enclosing_tokens(os.environ, path)):
        return
    result = await _look_up(client, Describe(client.namespace, path))
    holders = result.claims if isinstance(result, ClaimPage) else ()
    if [claim for claim in holders if claim.token and str(claim.token) in tokens]:
        raise LockMisused(
            f"the job {format_name(path)} can never run, because the `lessor lock` that has started this process holds "
            "its lock; lock the name in only one of the two places"
        )


async def refuse_lock_of_parent(client: AdminClient, claim: Claim | ClaimAny) -> None:
    """Raise LockMisused if a worker that is running the script again would wait forever for its parent's lock."""
    if claim.wait_ms != FOREVER or not is_starting():
        return
    held: dict[int, tuple[Resource, ...]] = {}
    for resource in claim.resources[:_LOOKUPS_MAX]:
        result = await _look_up(client, Describe(client.namespace, resource.path))
        holders = result.claims if isinstance(result, ClaimPage) else ()
        held |= {each.token: each.resources for each in holders if str(each.token) in parent_leases.tokens}
    if blocker := find_blocker([resource for resources in held.values() for resource in resources], claim):
        raise LockMisused(
            "a multiprocessing worker is running the top level of the script again, and asks for a lock, but its "
            f'parent holds {format_name(blocker.path)}; move that line under `if __name__ == "__main__":`'
        )


async def look_up_relative(
    client: AdminClient, wanted: Sequence[Resource], path: tuple[str, ...], token: int = 0
) -> str:
    """Describe the holder or waiter of a parent or child that blocks `wanted`, or return "" if none is found.

    Given a fencing token, only that lease is checked. Otherwise, the claims that overlap `path` are.
    """
    result = await _look_up(client, Validate(token) if token else Describe(client.namespace, path))
    if isinstance(result, Valid):
        return describe_relative([result.claim], wanted)
    on_path = [resource for resource in wanted if resource.path == path]
    return describe_relative(result.claims, on_path) if isinstance(result, ClaimPage) else ""


async def _look_up(client: AdminClient, query: Operation) -> Result | None:
    try:
        timeout_ms = min(LOOKUP_TIMEOUT_MS, client._connection.request_timeout_ms)
        return await client._execute(query, now_ms() + timeout_ms)
    except LessorError:  # the denial stands, even if the service is down or the access key may not see the blocker
        return None
