"""Warns when closing a client releases the lease of a block that another thread or task is still executing."""

import logging
from collections.abc import Callable

from ...core.text import format_name
from ..runtime.task_ids import is_thread_alive
from ..sansio.protocol import Protocol

log = logging.getLogger("lessor.client.lock")


def warn_about_open_blocks(protocol: Protocol, is_unaware: Callable[[int], bool]) -> None:
    """Warn once for each lease whose block belongs to a thread or task for whose ID `is_unaware` returns True.

    A block whose thread has ended was entered by hand, to be held until exit.
    """
    for lease in protocol.list_leases():
        task_id, lease.block_task_id = lease.block_task_id, None
        has_thread = lease.acquirer is None or is_thread_alive(lease.acquirer)
        if task_id is not None and has_thread and not lease.detached and is_unaware(task_id):
            log.warning(
                "%s was released by closing its client while another caller is inside its `with` block, which now "
                "runs unlocked; wait for that thread or task before you close the client",
                format_name(lease.path),
            )
