"""The public names load on first use, and otherwise behave like those of any module."""

import subprocess
import sys

import pytest

from ..support.tiers import mostly_deep

pytestmark = pytest.mark.slow

WITHOUT_EXTRAS = """
import sys
EXTRAS = "celery django gevent opentelemetry prometheus_client psycopg pykka pytest sqlalchemy sqlite_utils starlette"
sys.modules.update(dict.fromkeys(EXTRAS.split()))
"""

USE_NAMES = """
import importlib, pkgutil, pydoc
from unittest import mock
import lessor

with mock.patch("lessor.lock") as fake:
    assert lessor.lock is fake
assert lessor.lock.__name__ == "lock"
assert "embedded(" in pydoc.render_doc(lessor, renderer=pydoc.plaintext)
assert "test kit" in pydoc.render_doc(lessor.testing)
from lessor import *
assert callable(connect) and lessor.store.StoreConfig and lessor.adapters and lessor.fencing
for found in pkgutil.walk_packages(lessor.client.__path__, "lessor.client."):
    importlib.import_module(found.name)
for needs_server in (lessor.embedded, lambda: lessor.testing.Cluster):
    try:
        needs_server()
    except ImportError as error:
        assert "requires the server extra" in str(error), error
    else:
        raise AssertionError(needs_server)
"""

KEEP_FILTER = """
import sys
sys.set_lazy_imports_filter(lambda importer, name, fromlist: name != "colorsys")
import lessor
lessor.Mode
import colorsys, wave
assert "colorsys" in sys.modules and "wave" not in sys.modules
"""


def run(program, mode):
    subprocess.run([sys.executable, "-X", f"lazy_imports={mode}", "-c", program], check=True)


@pytest.mark.deep
@pytest.mark.parametrize("mode", mostly_deep(["normal", "all"]))
def test_the_names_work_without_any_extra(mode):
    run(WITHOUT_EXTRAS + USE_NAMES, mode)


def test_a_node_needs_no_database_driver_even_if_all_imports_are_lazy():
    run("import sys, lessor; sys.modules['psycopg'] = None; lessor.Embedded", "all")


def test_the_applications_filter_still_decides_about_its_own_imports():
    run(KEEP_FILTER, "all")
