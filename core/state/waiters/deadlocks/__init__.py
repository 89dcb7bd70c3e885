"""Finds out whether a new waiter would wait forever, because it closes a cycle of tasks that wait for each other.

`detector.py` first tries the cheap checks in `cycles.py`. For a cycle through a pool it needs `graph.py`, since another
of the pool's names may become free.
"""
