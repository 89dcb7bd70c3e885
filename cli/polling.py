"""For commands that wait until a cluster has changed: polls all members, and shows what is being waited for."""

import sys
import time
from typing import Final

from ..client.status import ClusterStatus, ask_status
from ..core.endpoints import is_valid
from .output import complain

POLL_S: Final = 0.05

ASK_S: Final = 2.0
"""How long to wait for answers each time that the nodes are asked: one of them may be gone."""

PROGRESS_EVERY_S: Final = 3.0


def ask_members(endpoints: list[str]) -> ClusterStatus:
    """Return the status of these endpoints, and of the members that do not answer at any of them."""
    cluster = ask_status(endpoints, ASK_S)
    if not cluster.answers:
        return cluster
    answering = {answer.node for answer in cluster.answers}
    newest = max(cluster.answers, key=lambda answer: answer.epoch)
    others = [each.endpoint for each in newest.members if each.node not in answering and each.endpoint not in endpoints]
    usable = [endpoint for endpoint in others if is_valid(endpoint)]
    return ClusterStatus((*cluster.nodes, *ask_status(usable, ASK_S).nodes)) if usable else cluster


class Progress:
    """Tells a user at a terminal, every few seconds, what a command waits for."""

    def __init__(self, command: str) -> None:
        self._command = command
        self._shown = ""
        self._show_at = time.monotonic() + PROGRESS_EVERY_S

    def show(self, text: str) -> None:
        """Show the text, if it is new and the last one has been there for a while."""
        if text != self._shown and time.monotonic() >= self._show_at and sys.stderr.isatty():
            self._shown, self._show_at = text, time.monotonic() + PROGRESS_EVERY_S
            complain(self._command, f"waiting: {text}")
