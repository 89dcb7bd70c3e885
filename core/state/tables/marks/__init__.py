"""The table of marks. A mark occupies a name until a time, and nobody holds it. A *permit* is a mark on units.

- `table.py` stores the marks. `index.py` finds them by name, and `prefixes.py` finds those below a path.
- `index.py` also has each rate limit's window and queue. `permit_queues.py` chooses the queues in which a claim for
  several permits waits, and `retry_times.py` estimates when a refused call would succeed.
- `counters.py` finds the old permits of quotas, and the counters into which they merge.
"""
