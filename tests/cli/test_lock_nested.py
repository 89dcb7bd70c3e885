"""A job below a `lessor lock` of its own name can never run, so its skip must not pass for a success."""

import asyncio
import sys
from collections.abc import Callable
from typing import Any

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.core.variables import OUTER_LOCKS, keep_outer_locks, list_enclosing_tokens

from ..support.tiers import mostly_deep
from .commands import Run, run_process

pytestmark = pytest.mark.shared_node

Call = Callable[..., object]


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a stalled machine from losing the lookup."""
    for api in ("aio", "sync"):
        monkeypatch.setattr(f"lessor.client.{api}.denials.LOOKUP_TIMEOUT_MS", 60_000)


@pytest.fixture(params=["blocking", "asyncio"])
def call_job(request: pytest.FixtureRequest, service: str) -> Call:
    def call_blocking(name: str, **options: Any) -> object:
        with lessor.connect(service) as client:
            return lessor.singleton(name, client=client, **options)(lambda: "ran")()

    async def job() -> str:
        return "ran"

    async def call_async(name: str, **options: Any) -> object:
        async with lessor.aio.connect(service) as client:
            return await lessor.aio.singleton(name, client=client, **options)(job)()

    if request.param == "blocking":
        return call_blocking
    return lambda name, **options: asyncio.run(call_async(name, **options))


def pose_as_command(monkeypatch: pytest.MonkeyPatch, name: str, token: int) -> None:
    monkeypatch.setenv("LESSOR_LOCK_NAME", name)
    monkeypatch.setenv("LESSOR_LOCK_TOKEN", str(token))


@pytest.mark.parametrize("options", [{}, {"every": "365d"}, {"every": "365d", "until_success": True, "timeout": 0}])
def test_a_singleton_is_refused(
    client: lessor.Client, call_job: Call, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any]
) -> None:
    with client.lock_all([lessor.write("other"), lessor.write("report")], ttl=600) as lease:
        pose_as_command(monkeypatch, "other\nreport", lease.token)
        with pytest.raises(lessor.LockMisused, match="lessor lock"):
            call_job("report", **options)


def test_a_daemon_that_the_command_has_left_behind_is_skipped_as_usual(
    client: lessor.Client, call_job: Call, monkeypatch: pytest.MonkeyPatch
) -> None:
    with client.lock("report", ttl=600) as lease:
        pose_as_command(monkeypatch, "report", lease.token)
    with client.lock("report", ttl=600):
        assert call_job("report") is lessor.SKIPPED
    assert call_job("report") == "ran"


def test_a_job_of_another_name_is_skipped_as_usual(
    client: lessor.Client, call_job: Call, monkeypatch: pytest.MonkeyPatch
) -> None:
    with client.lock("beat", ttl=600) as lease, client.lock("report", ttl=600):
        pose_as_command(monkeypatch, "beat", lease.token)
        assert call_job("report") is lessor.SKIPPED


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ("--timeout 0 -E 0 -q", exit_codes.USAGE),
        ("--every 365d -E 0 -q", exit_codes.USAGE),
        ("--timeout 0", exit_codes.NOT_ACQUIRED),
    ],
)
def test_a_nested_command_does_not_exit_with_0(
    run: Run, service: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch, options: str, code: int
) -> None:
    with client.lock("report", ttl=600) as lease:
        pose_as_command(monkeypatch, "report", lease.token)
        result = run("lock", "report", "--endpoints", service, *options.split(), "--", "true")
    assert (result.code, "has started this process" in result.err) == (code, code == exit_codes.USAGE)


def test_an_outer_lock_counts_only_with_its_own_name(
    client: lessor.Client, call_job: Call, monkeypatch: pytest.MonkeyPatch
) -> None:
    with client.lock("outer job", ttl=600) as outer, client.lock("report", ttl=600) as unrelated:
        pose_as_command(monkeypatch, "inner", 1)
        monkeypatch.setenv(OUTER_LOCKS, f"{outer.token} outer job\n{unrelated.token} on another cluster")
        assert call_job("report") is lessor.SKIPPED
        with pytest.raises(lessor.LockMisused, match="lessor lock"):
            call_job("outer job")


def test_endless_nesting_does_not_fill_the_environment() -> None:
    environment = {}
    name = "n" * 1_000
    for token in range(100, 200):
        environment = keep_outer_locks(environment) | {"LESSOR_LOCK_TOKEN": str(token), "LESSOR_LOCK_NAME": name}
    assert list_enclosing_tokens(environment, (name,)) == [str(token) for token in range(183, 200)]


@pytest.mark.deep
@pytest.mark.parametrize("inner_locks", mostly_deep([0, 2]))
def test_a_crontab_line_around_a_decorated_job_fails(service: str, inner_locks: int) -> None:
    program = f"""
import lessor, lessor.client.sync.denials
lessor.client.sync.denials.LOOKUP_TIMEOUT_MS = 60_000
lessor.configure({service!r})
lessor.singleton("report{inner_locks}", every="365d")(lambda: None)()
"""
    options = ("--endpoints", service, "--ttl", "600", "--every", "365d", "-E", "0")
    command = [sys.executable, "-c", program]
    for number in range(inner_locks):
        command = [sys.executable, "-m", "lessor", "lock", f"inner{number}", *options, "--", *command]
    result = run_process("lock", f"report{inner_locks}", *options, "--", *command)
    assert (result.code, "LockMisused" in result.err) == (1, True)
