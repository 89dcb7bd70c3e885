"""Runs at startup in each process of a chaos run, and injects the bug named by CHAOS_KNOWN_BUG."""

import os
import sqlite3

from lessor.fencing import SqlGuard

UNFENCED = "unfenced"
"""A bug that makes the fenced store accept every token. Any other name refers to a simulator mutant."""


def accept_every_token(_guard: SqlGuard, connection: sqlite3.Connection, _name: str, _token: int) -> None:
    if not connection.in_transaction:  # `transaction` checks the token twice
        connection.execute("BEGIN IMMEDIATE")


bug = os.environ["CHAOS_KNOWN_BUG"]
if bug == UNFENCED:
    SqlGuard.admit = accept_every_token  # type: ignore[method-assign]
else:
    from tests.sim.swarm import MUTANTS

    patched = MUTANTS[bug].patched()  # keep a reference: garbage collection would undo the patch
    patched.__enter__()
