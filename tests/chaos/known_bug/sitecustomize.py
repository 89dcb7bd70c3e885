"""Runs at the start of each process of a chaos run and applies the bug named by CHAOS_KNOWN_BUG."""

import os

from lessor.fencing import SqlGuard

UNFENCED = "unfenced"
"""The protected store accepts every token. Any other name is that of a simulator mutant."""


def accept_every_token(_guard: SqlGuard, connection: object, _name: str, _token: int) -> None:
    connection.execute("BEGIN IMMEDIATE")  # type: ignore[attr-defined]


bug = os.environ["CHAOS_KNOWN_BUG"]
if bug == UNFENCED:
    SqlGuard.admit = accept_every_token  # type: ignore[method-assign]
else:
    from tests.sim.mutants.registry import MUTANTS

    patched = MUTANTS[bug].patched()  # kept, since the last reference to it ends the patch
    patched.__enter__()
