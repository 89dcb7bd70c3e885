"""The decisions of `spread`, without I/O. The design is in docs/internals/decisions/0023-spread.md.

A `Replica` runs in the client's engine. Its `Host`, which each API provides, runs the handlers and relays events.

- `replica.py` keeps this process in the party of replicas, reads the plan, and leaves in good order.
- `shards.py` claims the shards that the plan gives it, and decides when their handlers start and stop. Mutual exclusion
  depends on this module alone.
- `planner.py` is the role of whichever replica holds the planner's lock. It writes what `plan.py` computes.
- `agreement.py` keeps a change to the list from the planner until all replicas have seen it.
- `failing.py` decides which handlers keep failing, and `progress.py` which are stuck. `report_size.py` shortens their
  report.
- `formats.py` has the paths and the encodings that replicas of different releases share.
- `host.py` is what a replica needs from its process, and `problems.py` keeps its warnings from flooding the log.
"""
