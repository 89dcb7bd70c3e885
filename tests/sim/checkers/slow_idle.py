"""A cluster that is slow but idle refuses nothing, and its clients do not hold back."""

from typing import TYPE_CHECKING, Final

from lessor.core.wire.requests import Busy

from ..clock import MS
from .base import Checker

if TYPE_CHECKING:
    from ..history import Op

COMMITS_MAX: Final = 8
"""A call waits for a slot and then for its own. Each can take two commits, of up to one and a half times the average,
which makes six. The rest is for the network."""


class NothingRefused(Checker):
    """Checks the calls of `slow_idle.py`, by their messages and results alone."""

    guarantee = "idle"

    def idle_refused(self, busy: Busy) -> None:
        raise self.fail(f"a leader with nearly empty slots answered {busy}")

    def idle_call_ended(self, op: "Op", took_us: int, commit_us: int, *, granted: bool) -> None:
        if not granted:
            raise self.fail(f"a call for a free name failed in an idle cluster: {op}")
        if took_us > COMMITS_MAX * commit_us:
            raise self.fail(f"a call took {took_us // MS} ms in an idle cluster with commits of {commit_us // MS} ms")
