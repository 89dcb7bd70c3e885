"""Features that are built on `Protocol`, which imports none of them. Like it, they do no I/O.

- `alarm.py` lets such a feature act at a given time, and never in the middle of the protocol's own work.
- `standing_claim.py` makes a claim again whenever its lease is lost, as announcements and `spread` need.
- `lease_cache.py` decides whose turn it is to use a cached lock, and when to release its lease.
- `keyed_claims.py` waits for a claim that has an idempotency key, as `lessor web` does.
- `resume.py` takes over a lease from its ticket.
- `deaths.py` binds a session to its file in a session directory, and reports dead clients. `cluster_checks.py` tells an
  idle client when its cluster begins to accept such reports.
"""
