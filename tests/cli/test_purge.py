"""`lessor register erase --force` on a real node."""

import pytest

import lessor
from lessor.core import limits

from ..support.nodes import running_node
from .commands import Run


def test_registers_are_erased_without_a_lease(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PURGE_REGISTERS_MAX", 2)
    with running_node() as node, lessor.connect(node.endpoints) as client:
        for name in ("jobs", "kept"):
            with client.lock(name) as lease:
                for number in range(5):
                    lease.write(b"x", (name, str(number)))
        erase = ["register", "erase", "--endpoints", node.endpoints, "--force", "--json"]
        for arguments, count in ((["--path", "jobs/0"], 1), (["jobs", "--below", "--yes"], 4)):
            result = run(*erase, *arguments)
            assert (result.code, result.json["erased"]) == (0, count)
        assert [register.path[0] for register in client.registers()] == ["kept"] * 5
