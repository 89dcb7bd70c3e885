"""Reads the state for clients. Nothing here changes a record, so only the node that responds runs this code.

- `evaluation.py` evaluates queries, with `blockers.py`, `mark_listing.py`, `overlap.py` and `timelines.py`.
- `scheduler.py` runs long queries in slices, so that they do not hold up locks.
- `redaction.py` removes from a response what the client may not see.
"""
