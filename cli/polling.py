"""Status polling and progress messages for commands that wait for a cluster change to complete."""

import time
from typing import Final

from ..client.ops.status import ClusterStatus, query_status
from ..core.endpoints import is_valid
from .output import print_error

POLL_INTERVAL_S: Final = 0.05

POLL_TIMEOUT_S: Final = 2.0
"""The timeout for each status poll. It is short because some nodes may be down."""

PROGRESS_INTERVAL_S: Final = 3.0

REMINDER_INTERVAL_S: Final = 10.0


def poll_members(endpoints: list[str]) -> ClusterStatus:
    """Fetch the status from these endpoints and from any other members listed in their responses."""
    cluster = query_status(endpoints, POLL_TIMEOUT_S)
    if not cluster.responses:
        return cluster
    responders = {response.node for response in cluster.responses}
    newest = max(cluster.responses, key=lambda response: response.epoch)
    remaining = [member.endpoint for member in newest.members if member.node not in responders]
    usable = [endpoint for endpoint in remaining if endpoint not in endpoints and is_valid(endpoint)]
    return ClusterStatus((*cluster.nodes, *query_status(usable, POLL_TIMEOUT_S).nodes)) if usable else cluster


class Progress:
    """Reports what a command is waiting for, once the wait is long enough to look like a hang."""

    def __init__(self, command: str) -> None:
        self._command = command
        self._last_text = ""
        self._next_report_at = time.monotonic() + PROGRESS_INTERVAL_S

    def show(self, text: str) -> None:
        """Print the text at most once every `PROGRESS_INTERVAL_S`, and less often if it has not changed."""
        delay_s = REMINDER_INTERVAL_S - PROGRESS_INTERVAL_S if text == self._last_text else 0
        if time.monotonic() >= self._next_report_at + delay_s:
            self._last_text, self._next_report_at = text, time.monotonic() + PROGRESS_INTERVAL_S
            print_error(self._command, f"waiting: {text}")
