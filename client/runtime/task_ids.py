"""Unique IDs for threads and tasks. Python's own IDs are unsuitable, because they are reused once their owner exits."""

import itertools
import os

task_id_counter = itertools.count(1 + int.from_bytes(os.urandom(6), "big"))
"""Each process starts at a random offset, because it may take over another process's session, whose task IDs stay in
use for as long as their leases are held.
"""
