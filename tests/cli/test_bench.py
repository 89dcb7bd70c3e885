"""`lessor bench`: its results, for a new cluster and for a running service."""

from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.commands.bench.command import BenchResult, _mean_batch, _quantile_ms

from ..support.waiting import until
from .commands import DEAD_ENDPOINT, CliResult, Run, run_process


def test_quantiles_are_computed_from_samples() -> None:
    samples = list(range(1000, 101_000, 1000))  # 1 ms to 100 ms
    assert _quantile_ms(samples, 0.5) == 51
    assert _quantile_ms(samples, 0.99) == 100
    assert _quantile_ms([], 0.5) == 0


def test_the_mean_batch_counts_only_this_run() -> None:
    before = {"batches": 10, "batched_commands": 100}
    assert _mean_batch(before, {"batches": 20, "batched_commands": 150}) == 5
    assert _mean_batch(before, before) is None
    assert _mean_batch({}, {}) is None


@pytest.mark.deep
def test_bench_starts_and_measures_a_cluster() -> None:
    def measured() -> CliResult | None:
        options = ("--workers", "1,3", "--processes", "2", "--seconds", "0.5", "--json")
        done = run_process("bench", "--nodes", "1", *options)
        assert done.code == 0, done.err
        # A stalled machine can do nothing in half a second.
        return done if all(run["pairs_per_s"] for run in done.json["runs"]) else None

    done = until(measured, "something to be done")
    assert (done.json["endpoints"], done.json["nodes"], done.json["seconds"]) == (None, 1, 0.5)
    assert done.json["filesystem"]
    one, three = done.json["runs"]
    assert set(one) == set(BenchResult.__dataclass_fields__)
    assert (one["workers"], three["workers"]) == (1, 3)
    assert set(one["cpu"]) == {"node1", "client1"}
    assert set(three["cpu"]) == {"node1", "client1", "client2"}
    for run in (one, three):
        assert run["pairs_per_s"] > 0
        assert 0 < run["acquire_p50_ms"] <= run["acquire_p99_ms"]
        assert (run["errors"], run["leader"]) == (0, 1)


@pytest.mark.default_timeouts  # its workers have a fixed timeout, which --stall would exceed
def test_bench_measures_a_running_service(service: str, run: Run) -> None:
    done = run("bench", "--endpoints", service, "--workers", "2", "--seconds", "300ms")
    assert done.code == 0, done.err
    first, header, line = done.out.splitlines()
    assert first.startswith(f"measuring the service at {service}; ")
    assert header.split()[:2] == ["WORKERS", "PAIRS/S"]
    assert line.split()[0] == "2"


@pytest.mark.deep
def test_bench_ignores_the_endpoints_in_the_environment(
    service: str, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A plain `lessor bench` must not load a live service by accident."""
    monkeypatch.setenv("LESSOR_ENDPOINTS", service)
    with lessor.connect(service) as client:
        before = client.acquire("x", ttl=5).token
        done = run("bench", "--nodes", "1", "--workers", "1", "--seconds", "300ms")
        assert done.code == 0, done.err
        assert client.acquire("y", ttl=5).token == before + 1, "there was no other grant"
    first = done.out.splitlines()[0]
    assert first.startswith("measuring a new 1-node cluster on this machine, data on ")
    assert f"not the service in LESSOR_ENDPOINTS (to measure it, pass --endpoints {service})" in first


def test_bench_reports_a_service_that_does_not_respond(run: Run) -> None:
    done = run("bench", "--endpoints", DEAD_ENDPOINT)
    assert (done.code, done.out) == (exit_codes.UNAVAILABLE, "")
    assert f"no response from {DEAD_ENDPOINT}" in done.err


@pytest.mark.parametrize("by_flag", [True, False])
def test_bench_refuses_an_unusable_directory(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, by_flag: bool
) -> None:
    plain = tmp_path / "plain"
    plain.touch()
    for path, message in ((tmp_path / "absent", "does not exist; create it first"), (plain, "is not a directory")):
        monkeypatch.setenv("LESSOR_DIRECTORY", "" if by_flag else str(path))
        done = run("bench", *(("--directory", str(path)) if by_flag else ()))
        assert (done.code, done.out) == (exit_codes.USAGE, "")
        assert f"'{path}' {message}" in done.err
        assert ("--directory" if by_flag else "LESSOR_DIRECTORY") in done.err.splitlines()[0]
