"""Mutants that keep a node from catching up under steady traffic."""

from collections.abc import Iterator
from typing import Any
from unittest import mock

from lessor.core.effects import Effects
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.paxos.catch_up import CatchUp
from lessor.core.wire.messages import ServeFetch

from ..admission import LIGHT, SNAPSHOT
from ..checkers.admission import PromptAdmission
from .registry import _mutant, _replacing
from .transfer import QUIET


@_mutant("a fetch is ignored until its slot has been saved", PromptAdmission, 3, changes=QUIET | {"admission": LIGHT})
def _only_saved_slots_are_served() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        return lambda self, message: Effects() if isinstance(message, ServeFetch) else original(self, message)

    with _replacing(Acceptor, "step", wrap):
        yield


@_mutant("the log is truncated behind a slow installation", PromptAdmission, 3, changes=QUIET | {"admission": SNAPSHOT})
def _log_not_held_for_an_installation() -> Iterator[None]:
    with mock.patch.object(CatchUp, "remind_source"):
        yield
