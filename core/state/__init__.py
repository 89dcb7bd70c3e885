"""The replicated state machine: applies log entries to sessions, claims and the other records.

Paxos only agrees on the order of entries. This package decides what they mean, such as who gets a lock. Every node
applies the same entries, and must reach the same state. Time therefore comes only from the timestamps in the log, which
drive the lease clock, and a change to what an entry does needs a new state version (`core/wire/versions.py`).

A claim is a request for a lease. The same record represents the waiter and, once it has a fencing token, the holder.
`claims.py` is the table of them. Read `records.py` first, and then `StateMachine.apply` in `machine.py`.
`components.py` shows how the parts are connected.

The path of a free lock
-----------------------

    entry ─▶ due deadlines ─▶ session ─▶ rights and space ─▶ claim ─┬─▶ granted ─▶ released or expired
                                                                    ├─▶ queued, and served by a later entry
                                                                    └─▶ denied

1. The learner passes a chosen batch to `StateMachine.apply`. That advances the lease clock, and fires the deadlines
   that are due (`deadlines.py`) before it runs the batch's commands.
2. `sessions.py` authenticates the command. If it is a retry, the cached result is returned, and nothing runs again.
3. `access.py` checks the rights of a restricted access key. `space.py` refuses a command for which there is no room,
   according to `size.py` and `reserves.py`.
4. `ClaimCommands.claim` in `claim_commands.py` has `claim_checks.py` check the quotas of the key and the namespace
   (`namespaces.py`). It then checks whether a mark blocks the name, or a holder or an earlier waiter (`queues.py`).
5. If nothing does, `Granter.grant` in `waiters/granter.py` assigns the next fencing token, and schedules the expiry.
   Every lease is granted there. Otherwise, the claim is denied or queued, depending on whether it may wait.
6. The result is cached in the session. `apply` returns it in an `Outcome` (`context.py`), with the entry's notices and
   events. The learner sends those, and saves the changed records later.
7. A renewal moves the deadline. A release or an expiry calls `Endings.end` in `endings.py`, which frees the name. An
   expiry also leaves a record in `tombstones.py`, which blocks the name during any lock delay.
8. If another client proves that the holder has died, `deaths.py` ends the lease early. `verifier_index.py` finds it.

The path of a waiter
--------------------

There are four kinds of waiter. Each implements `join`, `leave`, `is_ready` and `serve` of `waiters/base.py`, and
`waiters/scheduler.py` drives them. A blocked claim goes to `Scheduler.enqueue`, which calls `join` unless
`deadlocks.py` finds that the wait could never end. A timeout or a cancellation goes to `Scheduler.end_wait`, which
calls `leave` and serves those behind. Otherwise, the waiter stays until something wakes it:

A lock (`waiters/locks.py`), which may also be a read lock, a semaphore or `once`:

1. `ClaimCommands.claim` finds a name taken. `join` appends the claim to the queue of each of its names.
2. The holder releases, and `Endings.end` calls `Scheduler.grant_ready`, which checks the heads of the affected queues.
3. The claim `is_ready` if no holder, mark or earlier waiter is in its way. `serve` grants it, and notifies its session.

Any of several names, as in `lock_any` (`waiters/pools.py`):

1. `pool_claims.py` finds too few names free, and stores their list in the table of pools (`pools.py`). `join` appends
   the claim to the pool's queue in `pool_index.py`, which counts as a place at every name.
2. A release calls the same `Scheduler.grant_ready`, so locks and pools take turns in the order of their arrival.
3. The claim `is_ready` if enough names are free for it. `serve` records them, and grants it like a lock.

A permit of a rate limit (`waiters/permits.py`). A permit is a *mark*: a record that nobody holds, with a fixed end.

1. `mark_commands.py` finds the limit's window full. A claim that may not wait gets a time from `retry_times.py`.
   Otherwise, `join` appends it to that window's queue in `mark_index.py`. If it needs several permits, it waits at the
   strictest limit that blocks it (`permit_queues.py`).
2. An older permit ends, and `Scheduler.end_mark` calls `PermitWaiters.serve_queues`, which checks the head of the
   queue. A head that cannot fit before its timeout moves aside, into the index of `fit_tree.py`. It times out there,
   unless enough units are returned early, and then it gets its place back.
3. The claim `is_ready` if it fits in all its windows, and nobody is ahead. `serve` sets its marks, and ends the claim.

An observer (`waiters/observers.py`), which only wants to know when a name is free, as in `wait_free`:

1. `ClaimCommands.claim` finds the name taken. `join` lists the claim beside the queue, where it blocks nobody.
2. After a release has served the queue, `Endings.end` calls `Observers.wake`.
3. The claim `is_ready` once the leases that it found have ended. `serve` ends it with the cause `free`.

`deadlocks.py` first tries the cheap checks in `wait_cycles.py`. For a cycle through a pool it needs `wait_graph.py`,
since another of the pool's names may become free.

Two things can delay a waiter whose turn has come:

- Each entry has a budget of work, so that it cannot stall a node. When that runs out, `waiters/postponed.py` records
  the waiter, and `Scheduler.resume_grants` serves it in a later entry. `backlog.py` resumes all such work, and
  `sweeps.py` tells which claims it is about to end.
- `absences.py` passes over the waiters of a session that has gone, and serves them when it returns. `passed_over.py`
  finds the head of a queue without them.

Other records
-------------

- A mark occupies a name until a time, and nobody holds it. `once` and rate limits use marks. `mark_commands.py` sets
  and clears them, and `marks.py` stores them, with `mark_index.py`, `mark_prefixes.py` and `mark_usage.py` as indexes.
  `elapsed_marks.py` removes the expired ones that are in a command's way. `mark_results.py` adds the result of `once`.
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

- `table.py` tracks which records have changed since the last save, and `saving.py` hands them to storage. `renewals.py`
  lets leases that were renewed together share one saved row.
- `snapshots.py` builds a snapshot while the state keeps changing, and `snapshot_reader.py` decodes one.
- `loading.py` rebuilds the indexes from records, which `record_checks.py` validates. `restore.py` derives a new
  cluster's state from a backup.

`sorted_queue.py` and `sorted_set.py` are containers, and `steps.py` lets a node pause long work.
"""
