"""Steady traffic does not keep a node from catching up, or from being admitted."""

from typing import Final

from ..clock import MS
from .base import Checker

BEHIND_MS_MAX: Final = 3_000
"""A new node needs up to a second for each of three steps: copying the state and reporting that, one more round to show
that it keeps up, and fetching the entry that admits it."""


class PromptAdmission(Checker):
    """Checks the node of `admission.py`."""

    guarantee = "admission"

    def still_behind(self, for_us: int) -> None:
        if for_us > BEHIND_MS_MAX * MS:
            raise self.fail(f"a healthy node is not an up-to-date member after {for_us // MS} ms of steady traffic")
