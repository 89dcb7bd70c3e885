"""Decides who is served next. Anything that makes a waiter join a queue, leave it or get its turn belongs here.

There are four kinds of waiter. Each implements `join`, `leave`, `is_ready` and `serve` of `base.py`, and `scheduler.py`
drives them. A blocked claim goes to `Scheduler.enqueue`, which calls `join` unless `deadlocks/` finds that the wait
could never end. A timeout or a cancellation goes to `Scheduler.end_wait`, which calls `leave` and serves those behind.
Otherwise, the waiter stays until something wakes it. Every lease is granted in `granter.py`, even if it never waited.

A lock (`locks.py`), which may also be a read lock, a semaphore or `once`:

1. `ClaimCommands.claim` finds a name taken. `join` appends the claim to the queue of each of its names.
2. The holder releases, and `Endings.end` calls `Scheduler.grant_ready`, which checks the heads of the affected queues.
3. The claim `is_ready` if no holder, mark or earlier waiter is in its way. `serve` grants it, and notifies its session.

Any of several names, as in `lock_any` (`pools.py`):

1. `PoolClaims.claim` finds too few names free, and stores their list in the table of pools. `join` appends the claim to
   the pool's queue, which counts as a place at every name.
2. A release calls the same `Scheduler.grant_ready`, so locks and pools take turns in the order of their arrival.
3. The claim `is_ready` if enough names are free for it. `serve` records them, and grants it like a lock.

A permit of a rate limit (`permits.py`):

1. `MarkCommands.claim` finds the limit's window full. `join` appends the claim to that window's queue. If it needs
   several permits, it waits at the strictest limit that blocks it.
2. An older permit ends, and `Scheduler.end_mark` calls `PermitWaiters.serve_queues`, which checks the head of the
   queue. A head that cannot fit before its timeout moves aside, into a `FitTree`. It times out there, unless enough
   units are returned early, and then it gets its place back.
3. The claim `is_ready` if it fits in all its windows, and nobody is ahead. `serve` sets its marks, and ends the claim.

An observer (`observers.py`), which only wants to know when a name is free, as in `wait_free`:

1. `ClaimCommands.claim` finds the name taken. `join` lists the claim beside the queue, where it blocks nobody.
2. After a release has served the queue, `Endings.end` calls `Observers.wake`.
3. The claim `is_ready` once the leases that it found have ended. `serve` ends it with the cause `free`.

Two things can delay a waiter whose turn has come:

- Each entry has a budget of work, so that it cannot stall a node. When that runs out, `postponed.py` records the
  waiter, and `Scheduler.resume_grants` serves it in a later entry. The budget can also leave expired marks behind, so
  `elapsed_marks.py` removes those that are in a command's way.
- `absences.py` passes over the waiters of a session that has gone, and serves them when it returns.
"""
