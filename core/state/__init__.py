"""The replicated state machine: applies log entries to sessions, claims and the other records.

Paxos only agrees on the order of entries. This package decides what they mean, such as who gets a lock. Every node
applies the same entries, and must reach the same state. Time therefore comes only from the timestamps in the log, which
drive the lease clock, and a change to what an entry does needs a new state version (`core/wire/versions.py`).

A claim is a request for a lease. The same record represents the waiter and, once it has a fencing token, the holder.
Read `records.py` first, and then `StateMachine.apply` in `machine.py`.

The path of one lock
--------------------

    entry ─▶ due deadlines ─▶ session ─▶ rights and space ─▶ Claims.claim ─┬─▶ granted ─▶ released or expired
                                                                           ├─▶ queued, and granted by a later entry
                                                                           └─▶ denied

1. The learner passes a chosen batch to `StateMachine.apply`. That advances the lease clock, and fires the deadlines
   that are due (`deadlines.py`) before it runs the batch's commands.
2. `sessions.py` authenticates the command. If it is a retry, the cached result is returned, and nothing runs again.
3. `access.py` checks the rights of a restricted access key. `space.py` refuses a command for which there is no room,
   according to `size.py` and `reserves.py`.
4. `Claims.claim` in `claims.py` checks the quotas of the namespace (`namespaces.py`). It then checks whether a mark
   blocks the name, and whether a holder or an earlier waiter does (`queues.py`).
5. If nothing does, `Claims._grant` assigns the next fencing token, and schedules the expiry. Otherwise, the claim is
   denied or queued, depending on whether it may wait. `deadlocks.py` refuses a wait that could never end.
6. The result is cached in the session. `apply` returns it in an `Outcome` (`context.py`), with the entry's notices and
   events. The learner sends those, and saves the changed records later.
7. A renewal moves the deadline. A release or an expiry calls `Claims.end`, which frees the name and grants it to the
   next waiters. An expiry also leaves a record in `tombstones.py`, which blocks the name during any lock delay.

Each entry has a budget of work, so that it cannot stall a node. `backlog.py` leaves the rest to the following entries,
and `sweeps.py` tells which claims that postponed work is about to end.

Other ways to occupy or await a name
------------------------------------

- A mark occupies a name until a time, and nobody holds it. `once` and rate limits use marks. `mark_commands.py` sets
  and clears them, and `marks.py` stores them, with `mark_index.py`, `mark_prefixes.py` and `mark_usage.py` as indexes.
  `elapsed_marks.py` removes the expired ones that are in a command's way. `mark_results.py` adds the result of `once`.
  `permit_queues.py` chooses the queues of a claim for several permits.
- A claim on a pool takes any of several names. `pool_claims.py` has the commands, `pools.py` stores the lists of names,
  and `pool_index.py` finds their waiters. `wait_graph.py` lets deadlock detection allow for the choice.
- `absences.py` decides when to pass over the waiters of a session that has gone, and `passed_over.py` finds the head of
  a queue without them.
- `semaphores.py`, `pins.py` and `registers.py` each own one more kind of record. `transactions.py` runs several
  commands atomically.

Reading the state
-----------------

- `queries/evaluation.py` evaluates queries, with `queries/blockers.py`, `queries/mark_listing.py` and
  `queries/timelines.py`. `queries/redaction.py` removes from a response what the client may not see.
- `queries/scheduler.py` runs long queries in slices, so that they do not hold up locks. `work.py` counts their work,
  and `paging.py` bounds their results.
- `history.py` keeps past events, `timeline.py` keeps recent holds and waits, and `statistics.py` keeps the metrics.

Saving and loading it
---------------------

- `table.py` tracks which records have changed since the last save. `renewals.py` lets leases that were renewed together
  share one saved row.
- `snapshots.py` builds a snapshot while the state keeps changing, `snapshot_reader.py` decodes one, and
  `record_checks.py` validates what was loaded. `restore.py` derives a new cluster's state from a backup.

`sorted_queue.py` and `sorted_set.py` are containers, and `steps.py` lets a node pause long work.
"""
