"""Mutants that let queries take all of the leader's time."""

from collections.abc import Iterator
from unittest import mock

from lessor.core.state.queries.scheduler import QueryScheduler

from ..checkers.floods import FloodIsolation
from .registry import _mutant
from .transfer import QUIET


@_mutant("every query runs to its end as soon as it is chosen", FloodIsolation, 3, changes=QUIET | {"flood": 1})
def _queries_never_yield() -> Iterator[None]:
    with mock.patch.object(QueryScheduler, "_can_run", new=True):
        yield
