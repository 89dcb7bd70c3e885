"""The example loops in shell and JavaScript: they renew a lease, and stop the work when they can no longer do so."""

import asyncio
import os
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.web.api.tokens import LeasesByToken

from ..support.project import ROOT
from ..support.tiers import mostly_deep
from ..support.waiting import until
from .conftest import WebClient

Start = Callable[..., "subprocess.Popen[str]"]

SCRIPT = (ROOT / "examples/with_lease.sh").read_text(encoding="utf-8")
JAVASCRIPT = (ROOT / "examples/with_lease.mjs").read_text(encoding="utf-8")

LOST = "the lease was lost before the work ended"

JOB = """#!/bin/sh
trap 'echo stopped; exit 1' TERM
echo started
while [ ! -e finish ]; do sleep 0.05; done
"""

JOB_WITH_A_STUBBORN_CHILD = """#!/bin/sh
(exec 3>alive; trap '' TERM; echo started; while [ ! -e finish ]; do sleep 0.05; done) &
wait
"""

CALLER = """
const { setTimeout: sleep } = await import("node:timers/promises");
const { existsSync } = await import("node:fs");
await withLease({ name: "nightly-report", ttl: TTL }, async (token, signal) => {
  console.log("started");
  while (!existsSync("finish") && !signal.aborted) await sleep(50);
  if (signal.aborted) console.log("stopped");
});
"""


@pytest.fixture
def client(service: str) -> Iterator[lessor.Client]:
    with lessor.connect(service) as connected:
        yield connected
        for lease in connected.leases():
            connected.release(lease.token)


@pytest.fixture(params=["bash", "node"])
def start(request: pytest.FixtureRequest, web: WebClient, tmp_path: Path) -> Iterator[Start]:
    """Starts an example with a given TTL, by default changed to renew at once, and waits until its job is running."""
    if not all(map(shutil.which, ["node"] if request.param == "node" else ["bash", "curl", "jq"])):
        pytest.skip("needs node, or bash, curl and jq")
    (tmp_path / "report.sh").write_text(JOB)
    (tmp_path / "report.sh").chmod(0o755)

    def run(
        ttl: int, name: str = "nightly-report", *, at_once: bool = True, renews: bool = True, web: WebClient = web
    ) -> "subprocess.Popen[str]":
        if request.param == "bash":
            text = SCRIPT.replace("ttl=30", f"ttl={ttl}")
        else:
            text = JAVASCRIPT + CALLER.replace("TTL", str(ttl))
        if not renews:  # the release is then the only source of news, so it must outlast a stall
            text = text.replace("every=10", "every=9999").replace("performance.now() < due", "true")
            text = text.replace("--max-time 2", "--max-time 60").replace("timeout(2000)", "timeout(60000)")
        elif at_once:
            text = text.replace("every=10", "every=0").replace("performance.now() < due", "false")
        (tmp_path / "loop.mjs").write_text(text.replace("127.0.0.1:9009", web.address).replace("nightly-report", name))
        pipe = subprocess.PIPE
        process = subprocess.Popen([request.param, "loop.mjs"], cwd=tmp_path, stdout=pipe, stderr=pipe, text=True)
        stack.enter_context(process)
        stack.callback(process.kill)
        stack.callback((tmp_path / "finish").touch)
        assert process.stdout is not None
        assert process.stdout.readline() == "started\n"
        return process

    with ExitStack() as stack:
        yield run


@pytest.mark.deep
def test_the_lease_is_renewed_despite_an_error_and_then_released(
    start: Start, client: lessor.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    renew, errors = LeasesByToken.renew, [lessor.Unavailable("no leader", indefinite=True)]

    async def fail_once(*arguments: Any) -> Any:
        if errors:
            raise errors.pop()
        return await renew(*arguments)

    monkeypatch.setattr(LeasesByToken, "renew", fail_once)
    with client.watch("nightly-report") as watch:
        process = start(600)
        until(lambda: getattr(watch.next(timeout=1), "kind", "") == "renewed", "the lease is renewed")
    (tmp_path / "finish").touch()
    assert (process.communicate(timeout=60)[0], process.returncode, client.leases()) == ("", 0, [])


@pytest.mark.deep
def test_every_request_carries_the_access_token(start, client, serve, service, tmp_path, monkeypatch):
    monkeypatch.setenv("LESSOR_ACCESS_TOKEN", access_token := "0123456789abcdef" * 4)
    with serve(service, access_token=access_token) as guarded, client.watch("nightly-report") as watch:
        process = start(600, web=guarded)
        until(lambda: getattr(watch.next(timeout=1), "kind", "") == "renewed", "the lease is renewed")
        (tmp_path / "finish").touch()
        assert (process.communicate(timeout=60), process.returncode, client.leases()) == (("", ""), 0, [])


@pytest.mark.deep
def test_a_renewal_that_hangs_does_not_hold_up_the_next(
    start: Start, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As when one of the instances behind a balancer is frozen."""
    renew, over, calls = LeasesByToken.renew, threading.Event(), []

    async def hang_once(*arguments: Any) -> Any:
        calls.append(arguments)
        if len(calls) == 1:
            await asyncio.to_thread(over.wait, 300)
            raise lessor.Unavailable("frozen", indefinite=True)
        return await renew(*arguments)

    monkeypatch.setattr(LeasesByToken, "renew", hang_once)
    try:
        with client.watch("nightly-report") as watch:
            start(600)
            until(lambda: getattr(watch.next(timeout=1), "kind", "") == "renewed", "the lease is renewed")
    finally:
        over.set()


@pytest.mark.deep
def test_the_lease_is_renewed_on_the_printed_schedule(start: Start, client: lessor.Client) -> None:
    with client.watch("nightly-report") as watch:
        start(30, at_once=False)
        granted, renewed = watch.next(timeout=60), watch.next(timeout=60)
    assert (granted.kind, renewed.kind) == ("granted", "renewed")


@pytest.mark.usefixtures("client")
@pytest.mark.deep
def test_a_slow_response_is_awaited(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    over = threading.Event()

    async def answer_late(*_: Any) -> None:
        await asyncio.to_thread(over.wait, 4)  # the injected latency; the loop retries if a stall adds to it
        raise lessor.NotHeldError("a late answer")

    monkeypatch.setattr(LeasesByToken, "renew", answer_late)
    try:
        assert "a late answer" in start(600).communicate(timeout=120)[1]
    finally:
        over.set()


def test_the_work_stops_when_the_lease_is_lost(start: Start, client: lessor.Client) -> None:
    process = start(600)
    client.break_lease(client.leases()[0].token, "it hangs")
    output, errors = process.communicate(timeout=60)
    assert (output, process.returncode) == ("stopped\n", 1)
    assert "it hangs" in errors


@pytest.mark.usefixtures("client")
@pytest.mark.deep
def test_the_work_stops_when_renewals_hang(
    start: Start, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    over = threading.Event()

    async def hang(*_: Any) -> None:
        await asyncio.to_thread(over.wait, 60)

    monkeypatch.setattr(LeasesByToken, "renew", hang)
    try:
        process = start(8 if "bash" in request.node.callspec.params.values() else 2)
        output, errors = process.communicate(timeout=60)
    finally:
        over.set()
    assert (output, process.returncode) == ("stopped\n", 1)
    assert "could not be renewed in time" in errors


@pytest.mark.slow
def test_a_loss_that_only_the_release_reveals_is_a_failure(start: Start, client: lessor.Client, tmp_path: Path) -> None:
    process = start(600, renews=False)
    client.break_lease(client.leases()[0].token, "it hangs")
    (tmp_path / "finish").touch()
    assert LOST in process.communicate(timeout=60)[1]
    assert process.returncode == 1


@pytest.mark.slow
def test_work_that_fails_keeps_its_own_error(start: Start, client: lessor.Client, tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "report.sh").write_text(JOB + "echo own error >&2; exit 7\n")
    monkeypatch.setitem(globals(), "CALLER", CALLER.replace("\n});", '\nthrow new Error("own error");});'))
    process = start(600, renews=False)
    client.break_lease(client.leases()[0].token, "it hangs")
    (tmp_path / "finish").touch()
    errors = process.communicate(timeout=60)[1]
    assert ("own error" in errors, LOST in errors) == (True, False)
    assert process.returncode == (7 if "bash" in process.args else 1)


@pytest.mark.parametrize(
    ("deadline_passes", "released", "code"),
    mostly_deep(
        [
            ("during the work", False, 1),
            ("during the work", None, 1),
            ("during the work", True, 0),  # the deadline is only a lower bound
            ("during the release", False, 0),
            ("never", None, 0),
        ]
    ),
)
@pytest.mark.slow
def test_the_deadline_and_the_release_decide_together(
    start: Start, client: lessor.Client, tmp_path: Path, monkeypatch, deadline_passes: str, released, code: int
) -> None:
    """The example's clock jumps once the file `late` exists, as it does for a process that was frozen."""
    shell_clock = "date() { echo $((`command date +%s` + `[ -e late ] && echo 1000 || echo 0`)); }\n"
    node_clock = 'const performance = { now: () => Date.now() + 1e6 * fs.existsSync("late") };\n'
    script = SCRIPT.replace("\nwait $job", "\n[ ! -e freeze ] || touch late\nwait $job")
    caller = CALLER.replace("\n});", '\nif (existsSync("freeze")) fs.writeFileSync("late", "");});')
    monkeypatch.setitem(globals(), "SCRIPT", shell_clock + script)
    monkeypatch.setitem(globals(), "JAVASCRIPT", 'import fs from "node:fs";\n' + node_clock + JAVASCRIPT)
    monkeypatch.setitem(globals(), "CALLER", caller)
    process = start(600, renews=False)
    borrow = LeasesByToken.borrow

    def borrow_for_release(*arguments: Any) -> Any:
        if deadline_passes == "during the release":
            (tmp_path / "late").touch()
        if released is None:
            raise lessor.Unavailable("no leader", indefinite=True)
        return borrow(*arguments)

    monkeypatch.setattr(LeasesByToken, "borrow", borrow_for_release)
    if released is False:
        client.release(client.leases()[0].token)
    if deadline_passes == "during the work":
        (tmp_path / "freeze").touch()
    (tmp_path / "finish").touch()
    errors = process.communicate(timeout=60)[1]
    assert process.returncode == code, errors
    assert LOST in errors if code else not errors


@pytest.mark.parametrize("start", ["bash"], indirect=True)
@pytest.mark.slow
def test_the_children_of_a_job_are_gone_before_the_release(
    start: Start, client: lessor.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "report.sh").write_text(JOB_WITH_A_STUBBORN_CHILD)
    os.mkfifo(tmp_path / "alive")
    borrow, was_gone = LeasesByToken.borrow, []
    with os.fdopen(os.open(tmp_path / "alive", os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as alive:

        def note_and_borrow(*arguments: Any) -> Any:
            was_gone.append(alive.read() == b"")  # None while the child has the pipe open
            return borrow(*arguments)

        monkeypatch.setattr(LeasesByToken, "borrow", note_and_borrow)
        process = start(600)
        process.terminate()
        assert (process.wait(60), client.leases(), was_gone[-1]) == (1, [], True)


@pytest.mark.parametrize("start", ["bash"], indirect=True)
@pytest.mark.slow
def test_a_signal_just_as_the_job_starts_stops_it(start: Start, client: lessor.Client, monkeypatch) -> None:
    text = SCRIPT.replace("& job=$!", "& while :; do sleep 0.05; done; job=$!")
    assert text != SCRIPT
    monkeypatch.setitem(globals(), "SCRIPT", text)
    process = start(600)
    process.terminate()
    assert (process.wait(60), process.communicate(timeout=60)[0]) == (1, "stopped\n")
    until(lambda: not client.leases(), "the lease is released")


@pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")
@pytest.mark.deep
def test_a_signal_during_a_renewal_is_never_lost(tmp_path: Path) -> None:
    """Bash 5.2 drops a trap that is pending when it expands `$(...)`. The stubs keep the loop busy with renewals."""
    stubs = "curl() { :; }; sleep() { :; }; jq() { echo 600; }\n"
    script = stubs + SCRIPT.replace("every=10", "every=0")
    (tmp_path / "report.sh").write_text("#!/bin/sh\nsleep 0.01; kill $PPID; exec sleep 60\n")
    (tmp_path / "report.sh").chmod(0o755)
    for _ in range(40):
        done = subprocess.run(["bash", "-c", script], cwd=tmp_path, capture_output=True, timeout=120, check=False)
        assert done.returncode == 1, done.stderr


@pytest.mark.usefixtures("client")
@pytest.mark.deep
def test_warnings_and_refused_renewals_are_shown(
    start: Start, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: Any) -> None:
        raise lessor.NotAllowed("the right is gone")

    monkeypatch.setattr(LeasesByToken, "renew", refuse)
    _, errors = start(8 if "bash" in request.node.callspec.params.values() else 4, "account/43").communicate(timeout=60)
    for text in ("is treated as a plain name", "could not be renewed in time", "the right is gone"):
        assert text in errors
