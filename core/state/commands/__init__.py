"""What each command does: it checks the request, changes the tables, and has `waiters/` serve whoever is next.

A new command gets a handler here, and a row in the table of handlers in `StateMachine`. There is one exception: a
command that changes one table and wakes nobody, such as writing a register, is a method of that table.

- Before a command runs, `access.py` checks the rights of a restricted access key, and `space.py` checks that there is
  room. `access.py` also has the commands that change those rights.
- `claims.py` requests, cancels, renews, adopts and amends a claim. `pools.py` requests any of several names.
  `claim_checks.py` refuses a claim that is invalid, or exceeds a quota.
- `keyed_claims.py` makes one claim for all the requests that have the same idempotency key.
- `marks.py` sets and clears marks, and `mark_results.py` adds the result of `once` to its mark.
- `semaphores.py` creates, resizes and deletes semaphores, and `transactions.py` runs several commands atomically.
- `releases.py` releases, completes or breaks a lease, and `namespaces.py` drops a namespace.
- `endings.py` ends a claim for any cause, and frees its names. It also has the commands for pins, which delay an end.
  `deaths.py` ends what a client held once another has proved its death. `backlog.py` spreads the end of many claims
  over several entries.
"""
