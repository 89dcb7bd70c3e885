"""Fixtures for the default client, and an import of tooz without eventlet.

The dependencies of tooz import eventlet wherever it is installed. That warns at once, and at every later fork of this
process, which would fail unrelated tests.
"""

import importlib
import sys
import uuid

import pytest

import lessor
from lessor.client.shared import client_ref
from lessor.client.shared.settings import location as settings

from .stacks import remove_django_databases

with pytest.MonkeyPatch.context() as patched:
    patched.setitem(sys.modules, "eventlet", None)
    importlib.import_module("lessor.adapters.tooz")


@pytest.fixture
def observer(node, monkeypatch):
    """Point the default client at a new namespace, and return another client of it."""
    monkeypatch.setattr(settings, "_configured", None)
    namespace = uuid.uuid4().hex
    lessor.configure(node.endpoints, namespace, session_timeout=600)
    with lessor.connect(node.endpoints, namespace) as client:
        yield client
        remove_django_databases()
    client_ref._pool.clear()
