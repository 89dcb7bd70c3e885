"""Limits the CPU time of processes with the cgroup v1 controller."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

CONTROLLER = Path("/sys/fs/cgroup/cpu")
PERIOD_US = 50_000
CORES_MIN = 1_000 / PERIOD_US  # the kernel's smallest quota


def can_limit_cpu() -> bool:
    return os.access(CONTROLLER / "cpu.cfs_quota_us", os.W_OK)


@contextmanager
def limit_cpu(pid: int, cores: float) -> Iterator[None]:
    group = CONTROLLER / f"lessor-bench-{pid}"
    group.mkdir()
    try:
        (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
        (group / "cpu.cfs_quota_us").write_text(str(round(cores * PERIOD_US)))
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        with suppress(ProcessLookupError):
            (CONTROLLER / "cgroup.procs").write_text(str(pid))  # only an empty group can be removed
        group.rmdir()
