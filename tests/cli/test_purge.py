"""`lessor register erase --force` on a real node."""

import json
import subprocess
import sys

import pytest

import lessor
from lessor.core import limits


def test_registers_are_erased_without_a_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PURGE_REGISTERS_MAX", 2)
    with lessor.embedded() as node, lessor.connect(node.endpoints, request_timeout=60) as client:
        for name in ("jobs", "kept"):
            with client.lock(name) as lease:
                for number in range(5):
                    lease.write(b"x", (name, str(number)))
        erase = [
            sys.executable,
            "-m",
            "lessor",
            "register",
            "erase",
            "--endpoints",
            node.endpoints,
            "--force",
            "--json",
        ]
        for arguments, count in ((["--path", "jobs/0"], 1), (["jobs", "--below", "--yes"], 4)):
            assert json.loads(subprocess.check_output([*erase, *arguments], timeout=120))["erased"] == count
        assert [register.path[0] for register in client.registers()] == ["kept"] * 5
