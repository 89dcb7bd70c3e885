"""Loads tooz without eventlet.

Its dependencies import eventlet wherever it is installed. That warns at once, and at every later fork of this process,
which would fail unrelated tests.
"""

import importlib
import sys

import pytest

with pytest.MonkeyPatch.context() as patched:
    patched.setitem(sys.modules, "eventlet", None)
    importlib.import_module("lessor.adapters.tooz")
