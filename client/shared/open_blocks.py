"""Warns when closing a client releases the lease of a block that another thread or task is still executing."""

import logging
from collections.abc import Collection

from ...core.text import format_name
from ..sansio.protocol import Protocol

log = logging.getLogger("lessor.client.lock")


def warn_about_open_blocks(protocol: Protocol, aware_ids: Collection[int]) -> None:
    """Warn once for each lease, except for the callers that know that their work is over, such as the closer itself."""
    for lease in protocol.list_leases():
        task_id, lease.block_task_id = lease.block_task_id, None
        if task_id is not None and task_id not in aware_ids and not lease.detached:
            log.warning(
                "%s was released by closing its client while another caller is inside its `with` block, which now "
                "runs unlocked; wait for that thread or task before you close the client",
                format_name(lease.path),
            )
