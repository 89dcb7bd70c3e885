"""The records of each kind, with their indexes. A table stores and finds, but never serves or wakes a waiter.

Each table lists in `changed` the records that the next save must write, and only the table marks a change. To change
a stored claim, call a method of `Claims`. `table.py` does this bookkeeping for the simple kinds of record, and
`paging.py` bounds a page of any table.

- `claims.py` has all holders and waiters. `queues.py` arranges them in a tree of paths, which shows who blocks whom.
  `passed_over.py` finds the head of a queue without the waiters of absent sessions.
- `renewals.py` lets leases that were renewed together share one saved row, and `sweeps.py` tells which claims an
  unfinished job is about to end.
- `sessions.py` has the sessions, and the cached responses that make retries safe. `verifier_index.py` finds the
  sessions and leases that the death of one client ends.
- `idempotency_keys.py` ties the keys of HTTP requests to their claims. `key_registers.py` has those that 0.15.0 stored.
- `pools.py` has the lists of names that waiters choose from, and `pool_index.py` has their queues.
- `marks/` has the marks of `once`, jobs and rate limits.
- `tombstones.py` has the leases that expired or were broken.
- `namespaces.py`, `pins.py` and `registers.py` each have one more kind of record, with its simple commands.
  The table of semaphores is in `commands/semaphores.py`, because changing one can serve waiters.
"""
