"""Numbers that tell threads and tasks apart. Python uses its own numbers again as soon as their owner has ended."""

import itertools
import os

numbers = itertools.count(1 + int.from_bytes(os.urandom(6), "big"))
"""Draws the next number. Each process begins elsewhere: it may go on with the session of another one, whose tasks the
service knows by their numbers as long as their leases are held."""
