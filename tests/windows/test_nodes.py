"""Embedded nodes and the pytest fixtures."""

import socket
import sys
import tempfile
import urllib.request
from pathlib import Path

import pytest

import lessor
from lessor.storage.commit_positions import CommitPositions
from lessor.transport.ports import reserve_base_port

from ..support.waiting import until
from .programs import PYTHON, WAIT_S, run

DJANGO_SETTINGS = """
import django
from django.conf import settings
from django.core.management import call_command

settings.configure(
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "lessor.adapters.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3", "OPTIONS": {"timeout": 60}}},
)
django.setup()
call_command("migrate", verbosity=0)
"""

DJANGO_TEST = """
from concurrent.futures import ThreadPoolExecutor

import lessor
from django.contrib.auth.models import User
from django.db import connection
from lessor.adapters.django import locked_transaction


@locked_transaction(lambda user_id: ("user", user_id), timeout=100)
def extend(user_id):
    user = User.objects.get(pk=user_id)
    assert lessor.default_client().describe(("user", user_id))
    user.first_name += "x"
    user.save()


def test_no_update_is_lost(lessor_node):
    user = User.objects.create(username=lessor_node.endpoints)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: (extend(user.pk), connection.close()), range(12)))
    user.refresh_from_db()
    assert user.first_name == "x" * 12
"""


def test_a_django_test_with_lessor_node_passes_twice_on_one_database():
    Path("conftest.py").write_text(DJANGO_SETTINGS)
    Path("test_users.py").write_text(DJANGO_TEST)
    for _ in range(2):  # the second run's tokens must start above the fences of the first
        assert "1 passed" in run(sys.executable, "-m", "pytest").stdout


def test_parallel_test_workers_share_a_node():
    Path("conftest.py").write_text("from lessor.testing import share_node as pytest_configure")
    Path("test_lock.py").write_text("import lessor\ndef test_lock():\n    with lessor.lock('a'):\n        pass")
    assert "1 passed" in run(sys.executable, "-m", "pytest", "-n", "1").stdout


def test_a_lease_survives_the_crash_of_lessor_node(lessor_node):
    lease = lessor_node.client().acquire("job", ttl=300)
    lessor_node.kill(1)
    lessor_node.restart(1)
    lease.renew()
    assert lease.held


def test_an_embedded_node_serves_metrics_and_leaves_no_files(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with lessor.embedded(http_port=0) as node:
        node.wait_ready(WAIT_S)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def read_metrics():
            with opener.open(f"{node.http_url}/metrics", timeout=WAIT_S) as response:
                return response.read().decode()

        until(lambda: "\nlessor_disk_free_bytes" in read_metrics(), "the free space to be measured")
    assert list(tmp_path.iterdir()) == []


def test_a_directory_and_a_port_serve_one_node_at_a_time():
    with reserve_base_port() as port, lessor.embedded("data", port):
        with pytest.raises(lessor.DirectoryInUse, match=r"in use by process \d+;"):
            lessor.embedded("data")
        with pytest.raises(lessor.AddressInUse):
            lessor.embedded("other", port)
    lessor.embedded("data", port).stop()


def test_a_removed_key_is_ignored_and_the_node_carries_on(caplog):
    socket.setdefaulttimeout(WAIT_S)  # which changes how Python wraps ZeroMQ's sockets
    try:
        with lessor.embedded("data", secure=True) as node, lessor.connect(node.endpoints, key=node.key) as client:
            client.ping()
            Path(node.key).with_suffix(".pub").unlink()
            until(lambda: "keeps its subscriptions" in caplog.text, "the node to notice")
            with pytest.raises(lessor.LessorError):
                client.acquire("job", timeout=1)
        assert node.failure is None
    finally:
        socket.setdefaulttimeout(None)


def test_a_byte_that_is_a_newline_is_stored_as_it_is(tmp_path):
    positions = CommitPositions(tmp_path / "positions", 1)
    positions.create("journal")
    positions.write("journal", ord("\n"), sync=True)
    assert positions.read("journal") == ord("\n")


def test_help_works_and_every_module_can_be_imported():
    program = """
import importlib, pkgutil, pydoc, lessor
assert "embedded(" in pydoc.render_doc(lessor, renderer=pydoc.plaintext)
for module in pkgutil.walk_packages(lessor.__path__, "lessor."):
    if not any(word in module.name for word in ("__main__", "adapters", "postgresql")):
        importlib.import_module(module.name)
"""
    run(*PYTHON, program)
