"""Mutants of the session directory."""

from collections.abc import Iterator
from typing import Any
from unittest import mock

from lessor.core.state.commands.claims import ClaimCommands
from lessor.core.state.tables.claims import Claims
from lessor.core.state.tables.sessions import Sessions

from ..checkers.p4_duration import MinimumDuration
from ..deaths.checkers import FreedLeases, TrueDeaths
from ..deaths.directory import SessionFile
from ..endings import OUTLIVING
from .registry import _mutant, _replacing

NEIGHBORS: dict[str, Any] = OUTLIVING | {"session_dir": 3, "clients": 3, "older_copy": 0, "limits": ()}
TAKEOVERS: dict[str, Any] = NEIGHBORS | {"wide": 293, "session_dir": 2, "think_ms": 120, "detached_share": 0}


@_mutant("a paused client is reported as dead", TrueDeaths, 30, changes=NEIGHBORS, also=(MinimumDuration,))
def _paused_client_reported() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        return lambda file: original(file) and file.client.world.now_us >= file.client.paused_until_us

    with _replacing(SessionFile, "is_locked", wrap):
        yield


@_mutant("a report misses a lease that has outlived its session", FreedLeases, 50, changes=NEIGHBORS)
def _outliving_lease_not_freed() -> Iterator[None]:
    with mock.patch.object(Claims, "set_verifier"):
        yield


@_mutant("an attached session keeps its verifier", TrueDeaths, 100, changes=TAKEOVERS, also=(MinimumDuration,))
def _attach_keeps_verifier() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        return lambda self, session, verifier: original(self, session, verifier or session.record.verifier)

    with _replacing(Sessions, "bind", wrap):
        yield


@_mutant("an adopted lease keeps its verifier", TrueDeaths, 200, changes=TAKEOVERS, also=(MinimumDuration,))
def _adopt_keeps_verifier() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def adopt(*args: Any) -> Any:
            with mock.patch.object(Claims, "set_verifier"):
                return original(*args)

        return adopt

    with _replacing(ClaimCommands, "adopt", wrap):
        yield
