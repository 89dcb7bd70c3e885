"""Data structures, and ways to split long work, that never see a record.

No operation on them may stall a node (P10).

- `deadlines.py` is the heap of deadlines on the lease clock.
- `sorted_set.py` and `sorted_queue.py` keep claim numbers in order.
- `fit_tree.py` finds the earliest waiter of a rate limit that can fit before its timeout.
- `steps.py` lets a node pause long work, and `work.py` counts the work of a query.
"""
