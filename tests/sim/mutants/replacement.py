"""Known bugs of clients whose cluster is replaced, and of restores from a backup, put in for a test."""

from collections.abc import Iterator
from typing import Any, Final
from unittest import mock

from lessor.client.sansio.cluster import Origin, Verdict
from lessor.core.state import restore

from ..checkers.p3_exclusion import Exclusion
from ..checkers.p5_fenced import Fenced
from ..checkers.p5_tokens_grow import TokensGrow
from ..replacement import ANOTHER, OLD_COPIES, RESTORED
from .registry import _mutant, _replacing

ALONE: Final[dict[str, Any]] = {"wide": 0, "one_faulty": 0, "older_copy": 0}


@_mutant("a client does not check which cluster answers", Exclusion, 60, changes=ALONE | {"replaced": ANOTHER})
def _identity_ignored() -> Iterator[None]:
    def make(original: Any) -> Any:
        def judge(self: Origin, cluster: int, clock_ms: int, **how: Any) -> Verdict:
            self.cluster = cluster
            return original(self, cluster, clock_ms, **how)  # type: ignore[no-any-return]

        return judge

    with _replacing(Origin, "judge", make):
        yield


@_mutant(
    "a client does not notice that the lease clock went back",
    Exclusion,
    150,
    changes=ALONE | {"replaced": OLD_COPIES},
)
def _earlier_state_not_noticed() -> Iterator[None]:
    def make(original: Any) -> Any:
        def judge(self: Origin, cluster: int, clock_ms: int, **how: Any) -> Verdict:
            return original(self, cluster, clock_ms, **how | {"asked_at_ms": 0})  # type: ignore[no-any-return]

        return judge

    with _replacing(Origin, "judge", make):
        yield


@_mutant(
    "tokens repeat after a restore from a backup",
    TokensGrow,
    60,
    changes=ALONE | {"replaced": RESTORED},
    also=(Fenced,),
)
def _tokens_repeated() -> Iterator[None]:
    with mock.patch.object(restore, "_above", lambda number, _: number):
        yield


@_mutant(
    "after a restore from a backup, names are granted at once",
    Exclusion,
    60,
    changes=ALONE | {"replaced": RESTORED},
)
def _open_after_a_restore() -> Iterator[None]:
    with (
        mock.patch.object(restore, "ALL_NAMESPACES", "elsewhere"),
        mock.patch.object(restore, "_lasts_ms", return_value=0),
    ):
        yield
