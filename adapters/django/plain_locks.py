"""Warns about a plain lock that is taken and released inside `atomic`, and is therefore free before the commit."""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from django.db import connections

from ...client.shared import holds
from ...client.shared.lease import BaseLease
from ...client.warnings import is_first_warning
from ...core.text import format_name
from ...core.wire.resources import WRITE
from .internals import list_atomic_blocks, list_missing_features

log = logging.getLogger("lessor.adapters.django")


def watch_plain_locks() -> None:
    """Watch until the first warning. It is logged, because `warnings` can be set to raise in a program that works."""
    if not list_missing_features():  # plain locks must work with any Django, even if that means no warning
        holds.on_grant = _on_grant


def _on_grant(lease: BaseLease) -> Callable[[], None] | None:
    if WRITE not in [resource.mode for resource in lease.resources]:  # a reader or a semaphore guards no update
        return None
    blocks = [(each, block) for each in connections.all(initialized_only=True) for block in list_atomic_blocks(each)]
    return partial(_warn_if_open, lease.path, blocks) if blocks else None


def _warn_if_open(path: tuple[str, ...], blocks: list[tuple[Any, Any]]) -> None:
    aliases = [connection.alias for connection, block in blocks if block in connection.atomic_blocks]
    if not aliases:
        return
    holds.on_grant = None  # later locks need not pay for the check
    if is_first_warning("plain_lock_in_atomic"):
        log.warning(
            "the lock %s was released inside an atomic block on the database %r (is ATOMIC_REQUESTS set?), so the next "
            "holder can read rows from before the commit; if the lock protects rows, use "
            "lessor.adapters.django.locked_transaction. This is logged only once",
            format_name(path),
            aliases[0],
        )
