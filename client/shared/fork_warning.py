"""Warns that `on_lost` does not follow a fork.

The parent gives the warning, because each of a pool's children would repeat it. It cannot know whether the child will
do work that needs the lease.
"""

import logging
from collections.abc import Callable

from ...core.text import format_name
from ...platforms.posix import register_at_fork
from ..runtime.process import register_fork_hook
from ..sansio.records import LeaseRecord
from ..warnings import is_first_warning

log = logging.getLogger("lessor.client.shared.notify")

_held: dict[int, tuple[str, ...]] = {}
"""The path of each lease that is held with `on_lost`, by the ID of its record."""


def warn_on_fork(record: LeaseRecord) -> Callable[[LeaseRecord], None]:
    """Warn if the process forks while the lease is held. Return a hook that must get the lease's changes."""
    _held[id(record)] = record.path
    return _forget_if_ended


def _forget_if_ended(record: LeaseRecord) -> None:
    if record.has_ended:
        _held.pop(id(record), None)


def _warn() -> None:
    if (paths := list(_held.values())) and is_first_warning("on_lost_after_fork"):
        log.warning(
            "this process has forked while it holds %s, so on_lost cannot act in the child, which will go on if the "
            "lease is lost; if the child's work needs the lock, acquire it in the child, and otherwise no change is "
            "needed. This warning is not repeated",
            format_name(paths[0]),
        )


register_fork_hook(_held.clear)
register_at_fork(after_in_parent=_warn)
