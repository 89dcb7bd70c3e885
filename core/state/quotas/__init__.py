"""Counts how much room the records take, in all and for each access key. `commands/` decides what to refuse.

- `size.py` gives each record a size, so that the state always fits in a snapshot.
- `reserves.py` keeps one use of the service from taking the room that the others need.
- `mark_usage.py` counts the marks under each limit, and knows which of them ends next.
"""
