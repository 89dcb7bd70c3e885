"""bench/renewals.py compares one request with single renewals."""

import re
import subprocess
import sys

import pytest

from ..support.project import ROOT

pytestmark = [pytest.mark.system, pytest.mark.deep]


def test_one_request_for_a_hundred_leases_takes_less_than_a_fifth_of_the_time() -> None:
    command = [sys.executable, str(ROOT / "bench" / "renewals.py"), "--rounds", "11"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    found = re.fullmatch(
        r"100 leases: [\d.]+ ms in one request, .* ms one after the other, (\d+) times as long\n", done.stdout
    )
    assert found is not None, done.stdout
    assert int(found[1]) > 5
