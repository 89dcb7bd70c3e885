"""`import lessor` does not pay for the recipes."""

import subprocess
import sys

import pytest


@pytest.mark.slow
def test_recipes_are_imported_on_first_use() -> None:
    code = "import sys, lessor; print('lessor.recipes' in sys.modules, lessor.recipes.job_lease.__name__)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("False job_lease\n", "")


def test_a_plain_lock_loads_no_recipe_and_nothing_of_a_node() -> None:
    code = "import sys, lessor; lessor.configure, lessor.lock('x'), lessor.Lease, lessor.Lock; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert [name for name in done.stdout.split() if "recipes" in name or "ingress" in name] == []


@pytest.mark.slow
def test_the_asyncio_recipes_can_be_imported_as_a_module() -> None:
    code = "from lessor.recipes.aio import singleton; import lessor.recipes.aio; print(singleton.__module__)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("lessor.client.aio.recipes.singleton\n", "")
