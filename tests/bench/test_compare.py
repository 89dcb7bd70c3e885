"""bench/compare measures lessor beside the services whose programs are there."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from bench.compare.etcd_client import decode_message, encode_message
from bench.compare.interfaces import ROWS
from lessor.client.runtime.interpreter import build_environment

from ..support.project import ROOT

pytestmark = pytest.mark.deep

LITTLE = ["--rounds", "1", "--seconds", "0.3", "--workers", "1", "--kept", "0", "--failovers", "0"]


def run(*argv: str, path: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "bench.compare", *argv]
    return subprocess.run(
        command, capture_output=True, text=True, check=False, cwd=ROOT, env={**build_environment(), "PATH": path}
    )


def test_services_without_a_program_are_left_out_and_named(tmp_path: Path) -> None:
    done = run(*LITTLE, "--json", path=str(tmp_path))
    assert done.returncode == 0, done.stderr
    assert "etcd is left out: there is no program 'etcd' on PATH" in done.stderr
    assert "Redis is left out: there is no program 'redis-server' on PATH" in done.stderr
    found = json.loads(done.stdout)
    rates = {title: samples["lessor"] for title, samples in found.items() if title.endswith("pairs/s")}
    assert {title.partition(",")[0] for title in rates} == {
        "one node",
        "own locks",
        "own lock",
        "new names",
        "one lock",
        "cached lock",
    }
    assert [title for title in found if title.startswith(("HTTP", "CLI"))] == [f"{title}, ms" for title in ROWS]
    assert all(len(samples["lessor"]) == 1 for samples in found.values())
    assert all(rate > 0 for (rate,) in rates.values())


@pytest.mark.skipif(not shutil.which("redis-server"), reason="Redis is not installed")
def test_one_node_can_be_compared_with_redis_alone() -> None:
    pytest.importorskip("redis")
    done = run(*LITTLE, "--one-node", path=os.environ["PATH"])
    assert done.returncode == 0, done.stderr
    header, *rows = (re.split(r"\s{2,}", line.strip()) for line in done.stdout.splitlines())
    assert header == ["MEDIANS", "lessor", "Redis", "lessor : Redis"]
    assert [row[0] for row in rows] == [f"one node, own locks, 1 worker, {unit}" for unit in ("pairs/s", "CPU µs/pair")]
    assert not any("-" in row for row in rows)


@pytest.mark.skipif(not (shutil.which("etcd") and shutil.which("etcdctl")), reason="etcd is not installed")
def test_http_and_the_cli_can_be_compared_with_etcd_alone() -> None:
    done = run(*LITTLE, "--interfaces", path=os.environ["PATH"])
    assert done.returncode == 0, done.stderr
    header, *rows = (re.split(r"\s{2,}", line.strip()) for line in done.stdout.splitlines())
    assert header == ["MEDIANS", "lessor", "etcd", "lessor : etcd"]
    assert [row[0] for row in rows] == [f"{title}, ms" for title in ROWS]
    assert not any("-" in row for row in rows)


def test_a_wrong_option_is_refused_before_anything_starts(tmp_path: Path) -> None:
    done = run("--seconds", "0", path=str(tmp_path))
    assert (done.returncode, done.stdout) == (2, "")
    assert "must be positive" in done.stderr


def test_messages_for_etcd_are_read_as_they_were_written() -> None:
    """The bytes are those of protobuf's documentation: field 1 is 150, field 2 is "testing"."""
    packed = encode_message((1, 150), (2, b"testing"))
    assert packed == bytes.fromhex("089601120774657374696e67")
    assert decode_message(packed) == {1: 150, 2: b"testing"}
