"""A worker runs its parent's modules again. That neither moves its locks nor makes it wait for its parent's."""

import os
import subprocess
import sys
import textwrap

import pytest

from ...support.nodes import running_node
from ...support.startup.adjustments import PATIENCE_S
from ...support.tiers import mostly_deep

pytestmark = pytest.mark.slow

MAIN = """
import importlib, multiprocessing, os, sys
from concurrent.futures import ProcessPoolExecutor
import lessor

ENDPOINTS, KEY = sys.argv[2:]
{top}

def work():
    import jobs
    with lessor.lock("work") as lease:
        return lease.namespace

def initialize():
    {initializer}

def ask(function=work):
    with ProcessPoolExecutor(1, multiprocessing.get_context(sys.argv[1]), initialize) as pool:
        return pool.submit(function).result()

if __name__ == "__main__":
{main}
    print(ask())
"""

SHOP, EU = 'lessor.configure(namespace="shop")', 'lessor.configure(namespace="eu")'
SET = 'os.environ["LESSOR_NAMESPACE"] = "{}"'.format
DJANGO = """import django.conf
    django.conf.settings.configure(INSTALLED_APPS=["lessor.adapters.django"], LESSOR={"NAMESPACE": "shop"})
    django.setup()"""

SCENES = {
    "a module configures": ("eu", {"module": SHOP, "main": f"import jobs; {EU}"}),
    "a module sets a variable": ("eu", {"module": SET("shop"), "main": f"import jobs; {SET('eu')}"}),
    "the script sets a variable": ("eu", {"top": SET("shop"), "main": SET("eu")}),
    "a variable is set after the first pool": ("eu", {"main": f"ask(int); {SET('eu')}"}),
    "a variable is unset": ("default", {"main": f"{SET('eu')}; ask(int); del os.environ['LESSOR_NAMESPACE']"}),
    "a key without endpoints": ("default", {"main": "del os.environ['LESSOR_KEY']; lessor.configure(key=KEY)"}),
    "Django starts again": ("eu", {"initializer": DJANGO, "main": f"initialize(); {EU}"}),
    "the initializer configures": ("shop", {"module": EU, "initializer": SHOP, "main": "import jobs"}),
    "the initializer sets a variable": ("shop", {"initializer": SET("shop"), "main": SET("eu")}),
    "only the worker configures": ("shop", {"module": SHOP}),
    "only the worker configures, and the parent has locked": (
        "BadRequest",
        {"module": SHOP, "main": "lessor.lock('x').locked()"},
    ),
    "only the worker sets a variable": ("shop", {"module": SET("shop")}),
    "only the worker sets a variable, and the parent has locked": (
        "default",
        {"module": SET("shop"), "main": "lessor.lock('x').locked()"},
    ),
    "a client stays behind": ("BadRequest", {"top": "client = lessor.connect()", "main": SET("eu")}),
    "a lock at the top": ("LockMisused", {"top": "lessor.lock('x', holder='report').acquire()"}),
    "a try at the top": ("default", {"top": "IS_FIRST = lessor.lock('x').acquire(blocking=False)"}),
    "a lock in a module": ("LockMisused", {"module": "lessor.lock(('x', 1)).acquire()", "top": "import jobs"}),
    "a released lock at the top": (
        "default",
        {"top": "with lessor.lock('x'): pass", "main": "lessor.lock('y').acquire()"},
    ),
    "a shared lock at the top": ("default", {"top": "lessor.semaphore('x', 3).acquire()"}),
}


@pytest.fixture(scope="module")
def secure_node():
    with running_node(secure=True) as node:
        yield node


@pytest.mark.parametrize("scene", SCENES)
@pytest.mark.parametrize("method", mostly_deep(["forkserver", "spawn"]))
def test_a_worker_locks_where_its_parent_would_or_is_refused(secure_node, tmp_path, method, scene):
    expected, lines = SCENES[scene]
    lines = dict.fromkeys(("top", "module", "initializer", "main"), "pass") | lines
    (tmp_path / "jobs.py").write_text(f"import os, lessor\n{lines['module']}\n")
    (tmp_path / "main.py").write_text(MAIN.format_map(lines | {"main": textwrap.indent(lines["main"], "    ")}))
    environment = os.environ | {"LESSOR_ENDPOINTS": secure_node.endpoints, "LESSOR_KEY": str(secure_node.key)}
    command = [sys.executable, tmp_path / "main.py", method, secure_node.endpoints, secure_node.key]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=PATIENCE_S)
    if expected.islower():
        assert done.stdout.strip() == expected, done.stderr
    else:
        assert (done.stdout, f"lessor.{expected}: " in done.stderr) == ("", True), done.stderr


def test_the_hook_imports_nothing_under_the_import_lock():
    """Another thread could be halfway through the same import, and waiting for that lock."""
    program = "import sys, lessor, multiprocessing.util; print(*[each for each in sys.modules if 'lessor.' in each])"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout == "\n"
