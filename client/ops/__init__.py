"""Code that only tools use, such as the CLI and the dashboard.

- `status.py` queries each node for its own view, and `doctor/` diagnoses a cluster.
- `backup.py` fetches a backup.
- `blocks.py` finds what keeps a name from being granted, and `marks.py` describes marks.
- `work.py` describes spreads, jobs and rate limits.
- `serialization.py` has the JSON forms that the tools share, and `formatting.py` formats counts and durations.
"""
