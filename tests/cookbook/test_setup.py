"""The cookbook's session fixture runs once for all the workers of pytest-xdist, and again in the next run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import lessor

from ..docs.manual import example
from ..frameworks.recipe import SOON_S
from ..support.nodes import running_node
from ..support.waiting import until

pytestmark = pytest.mark.slow

SHOP = """
import time, uuid
from pathlib import Path

def create_database(name):
    url = uuid.uuid4().hex
    Path(f"created-{url}").touch()
    deadline = time.monotonic() + 120
    while not Path("go").exists() and time.monotonic() < deadline:
        time.sleep(0.02)
    return url
"""
TESTS = """
from pathlib import Path

def test_the_url(database_url, worker_id):
    Path(f"got-{database_url}-{worker_id}").touch()
"""


def start_pytest(folder: Path, endpoints: str) -> "subprocess.Popen[str]":
    conftest = "".join(example("# conftest.py\n", snippet).text for snippet in ("warehouse", "testrun_uid"))
    for name, text in {"conftest.py": conftest, "shop.py": SHOP, "test_shop.py": TESTS, "pytest.ini": ""}.items():
        (folder / name).write_text(text, encoding="utf-8")
    environment = {name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")}
    environment |= {"LESSOR_ENDPOINTS": endpoints, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    options = ["-p", "xdist.plugin", "-n", "2", "--dist", "each", "--basetemp", "temporary"]
    command = [sys.executable, "-m", "pytest", *options]
    return subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True)


def finish(run: "subprocess.Popen[str]", folder: Path) -> None:
    (folder / "go").touch()
    try:
        output, _ = run.communicate(timeout=2 * SOON_S)
    finally:
        run.kill()
    assert run.returncode == 0, output


def check_setups(folder: Path, count: int) -> None:
    urls = [path.name.removeprefix("created-") for path in folder.glob("created-*")]
    assert len(urls) == count
    assert {path.name for path in folder.glob("got-*")} == {f"got-{url}-gw{n}" for url in urls for n in range(2)}


@pytest.mark.deep
def test_one_worker_sets_up_in_each_run_while_the_other_waits(tmp_path: Path) -> None:
    with running_node() as node, lessor.connect(node.endpoints) as client:
        run = start_pytest(tmp_path, node.endpoints)
        try:
            until(lambda: any(lease.waiting for lease in client.leases()), "the second worker waits")
        finally:
            finish(run, tmp_path)
        check_setups(tmp_path, 1)
        finish(start_pytest(tmp_path, node.endpoints), tmp_path)
        check_setups(tmp_path, 2)


@pytest.mark.deep
def test_the_workers_need_no_service(tmp_path: Path) -> None:
    finish(start_pytest(tmp_path, ""), tmp_path)
    check_setups(tmp_path, 1)
