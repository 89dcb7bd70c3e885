"""Runs at startup in each process of a chaos run, and injects the bug named by CHAOS_KNOWN_BUG.

Any name that is not defined here refers to a simulator mutant.
"""

import os
import sqlite3

from lessor.client.sansio.records import LeaseRecord
from lessor.fencing import SqlGuard

UNFENCED = "unfenced"
"""A bug that makes the fenced store accept every token."""

EARLY_RELEASE = "shard_released_early"
"""A bug that makes `spread` release a lease as soon as it has told the handler to stop."""


def accept_every_token(_guard: SqlGuard, connection: sqlite3.Connection, _name: str, _token: int) -> None:
    if not connection.in_transaction:  # `transaction` checks the token twice
        connection.execute("BEGIN IMMEDIATE")


def release_shards_early() -> None:
    from lessor.client.sansio.spread.shards import Shards, _Slot

    review = Shards._review_holder

    def review_and_release(shards: Shards, slot: _Slot, lease: LeaseRecord, due_ms: int) -> None:
        review(shards, slot, lease, due_ms)
        if slot.is_stopping and not lease.has_ended and shards._must_give_up(slot, lease):
            shards._protocol.release(lease, on_done=lambda _: None)

    Shards._review_holder = review_and_release  # type: ignore[method-assign, assignment]


bug = os.environ["CHAOS_KNOWN_BUG"]
if bug == UNFENCED:
    SqlGuard.admit = accept_every_token  # type: ignore[method-assign]
elif bug == EARLY_RELEASE:
    release_shards_early()
else:
    from tests.sim.swarm import MUTANTS

    patched = MUTANTS[bug].patched()  # keep a reference: garbage collection would undo the patch
    patched.__enter__()
