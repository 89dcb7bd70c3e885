"""`lessor demo`: its check for overlaps, which must be able to fail, and the demo itself."""

import io
import json
import os
import re
import signal
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from lessor.cli import exit_codes
from lessor.cli.commands.demo.command import Summary
from lessor.cli.commands.demo.ledger import Audit, Ledger, LedgerReader, Record, audit_ledger
from lessor.cli.commands.demo.narrator import Narrator

from ..support.waiting import until
from .commands import Run, find_processes, finish, lessor_process

MS = 1_000_000


def records(*lines: tuple[object, ...]) -> list[Record]:
    """Return records from tuples: kind, token, milliseconds, and perhaps a detail."""
    return [
        Record(str(kind), int(str(token)), "A", int(str(at)) * MS, *map(str, rest)) for kind, token, at, *rest in lines
    ]


GOOD = (("enter", 1, 0), ("leave", 1, 10), ("enter", 2, 20), ("leave", 2, 30), ("enter", 5, 40), ("leave", 5, 50))


# The detector.


def test_consecutive_holds_do_not_overlap() -> None:
    audit = audit_ledger(records(*GOOD))
    assert (audit.acquisitions, audit.overlaps, audit.tokens_increasing) == (3, 0, True)
    assert audit.spans[2] == (20 * MS, 30 * MS, "A")


@pytest.mark.parametrize(
    ("lines", "overlaps"),
    [
        pytest.param((("enter", 1, 0), ("enter", 2, 5), ("leave", 1, 9), ("leave", 2, 9)), 1, id="by the order"),
        pytest.param((("enter", 1, 0), ("leave", 1, 10), ("enter", 2, 9), ("leave", 2, 20)), 1, id="by the times"),
        pytest.param((("enter", 1, 0), ("enter", 2, 5), ("leave", 2, 6)), 1, id="one that never leaves"),
        pytest.param((("enter", 1, 0), ("enter", 2, 5), ("enter", 3, 6)), 2, id="three at once"),
        pytest.param((*GOOD, ("overlap", 5, 50, "traces")), 1, id="as a client has noticed"),
        pytest.param((*GOOD, ("overlap", 5, 50), ("overlap", 5, 51)), 1, id="noticed twice is one"),
    ],
)
def test_each_kind_of_overlap_is_counted(lines: tuple[tuple[object, ...], ...], overlaps: int) -> None:
    assert audit_ledger(records(*lines)).overlaps == overlaps


@pytest.mark.parametrize(
    "lines",
    [
        (("enter", 2, 0), ("leave", 2, 1), ("enter", 1, 2), ("leave", 1, 3)),
        (("enter", 2, 0), ("leave", 2, 1), ("enter", 2, 2), ("leave", 2, 3)),
        (*GOOD, ("stale", 5, 50, "the file has seen token 7")),
    ],
)
def test_tokens_that_do_not_increase_are_found(lines: tuple[tuple[object, ...], ...]) -> None:
    assert not audit_ledger(records(*lines)).tokens_increasing


def test_the_token_held_during_the_kill_is_found() -> None:
    audit = audit_ledger(records(*GOOD))
    assert audit.token_held_during(22 * MS, 24 * MS) == 2
    assert audit.token_held_during(29 * MS, 31 * MS) == 0
    assert audit.token_held_during(32 * MS, 33 * MS) == 0


def test_releases_losses_and_failures_are_recorded() -> None:
    released = (("released", 1, 11, "held"), ("released", 2, 31, "not held"), ("lost", 5, 49, "it expired"))
    audit = audit_ledger(records(*GOOD, *released, ("failed", 0, 60, "no answer")))
    assert audit.released == {1: True, 2: False}
    assert audit.lost == 1
    assert audit.failures == ["A: no answer"]


def test_the_outage_is_the_longest_time_without_a_grant_after_the_kill() -> None:
    audit = Audit(grant_times_ns=[at * MS for at in (0, 500, 510, 520, 820, 830)])
    assert audit.longest_gap_ns(525 * MS, 850 * MS) == 300 * MS, "the long one at the beginning was before the kill"
    assert audit.longest_gap_ns(525 * MS, 2_830 * MS) == 2_000 * MS, "a service that did not come back"
    assert Audit().longest_gap_ns(0, 10) == 0


def contend(directory: Path, lock: AbstractContextManager[object], work: Callable[[], object]) -> Audit:
    """Let four threads use the ledger under this lock, and return the audit."""
    tokens = iter(range(1, 1_000_000))
    draw = threading.Lock()
    barrier = threading.Barrier(4)

    def run(client: str) -> None:
        ledger = Ledger(directory, client)
        barrier.wait()
        for _ in range(100):
            with lock:
                with draw:
                    token = next(tokens)
                ledger.enter(token)
                work()
                ledger.leave(token)
        ledger.close()

    threads = [threading.Thread(target=run, args=(client,)) for client in "ABCD"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    reader = LedgerReader(directory)
    reader.read()
    return audit_ledger(reader.records)


def test_the_check_finds_overlaps_without_a_lock(tmp_path: Path) -> None:
    """Without this test, a check that never finds anything would pass all others."""
    audit = contend(tmp_path, nullcontext(), threading.Barrier(4).wait)  # each time all four are there at once
    assert audit.acquisitions == 400
    assert audit.overlaps > 0


def test_the_check_finds_no_overlap_with_a_lock(tmp_path: Path) -> None:
    audit = contend(tmp_path, threading.Lock(), os.sched_yield)
    assert (audit.acquisitions, audit.overlaps, audit.tokens_increasing) == (400, 0, True)


def test_a_client_records_traces_of_another_client(tmp_path: Path) -> None:
    one, other = Ledger(tmp_path, "A"), Ledger(tmp_path, "B")
    one.enter(1)
    other.enter(2)
    one.leave(1)
    other.leave(2)
    reader = LedgerReader(tmp_path)
    found = [(record.client, record.detail) for record in reader.read() if record.kind == "overlap"]
    assert found == [
        ("B", "another client's marker exists"),
        ("A", "token 2 was written concurrently"),
        ("B", "another client removed the marker"),
    ]
    assert reader.read() == []
    one.close()
    other.close()


def test_the_reader_waits_for_whole_lines(tmp_path: Path) -> None:
    reader = LedgerReader(tmp_path)
    assert reader.read() == []
    (tmp_path / "ledger").write_text("enter 1 A 5\nleave 1 A")
    assert [record.kind for record in reader.read()] == ["enter"]
    (tmp_path / "ledger").write_text("enter 1 A 5\nleave 1 A 9 some words\n")
    assert reader.read() == [Record("leave", 1, "A", 9, "some words")]


@pytest.mark.parametrize(
    ("summary", "passed"),
    [
        (Summary(10, 0, tokens_increasing=True, lease_survived=True, outage_ms=9_999), True),
        (Summary(0, 0, tokens_increasing=True, lease_survived=True, outage_ms=0), False),
        (Summary(10, 1, tokens_increasing=True, lease_survived=True, outage_ms=0), False),
        (Summary(10, 0, tokens_increasing=False, lease_survived=True, outage_ms=0), False),
        (Summary(10, 0, tokens_increasing=True, lease_survived=False, outage_ms=0), False),
    ],
)
def test_any_broken_promise_fails_the_demo(summary: Summary, *, passed: bool) -> None:
    assert summary.passed is passed


def test_the_output_has_no_colours_without_a_terminal() -> None:
    stream = io.StringIO()
    narrator = Narrator(stream)
    narrator.update_progress("alive", [1, 2])
    narrator.print_step("turn", "of the story")
    assert stream.getvalue() == "  turn       of the story\n"
    quiet_output = io.StringIO()
    Narrator(quiet_output, quiet=True).print_step("turn", "of the story")
    assert quiet_output.getvalue() == ""


def test_only_zero_has_no_bar() -> None:
    narrator = Narrator(io.TextIOWrapper(io.BytesIO(), encoding="utf-8"))
    assert narrator.sparkline([0, 1, 50, 100]) == " ▁▄█"
    assert narrator.sparkline([0, 0]) == "  "
    assert Narrator(io.TextIOWrapper(io.BytesIO(), encoding="ascii")).sparkline([0, 1, 100]) == " .@"


# The demo.


@pytest.mark.deep
def test_the_demo_keeps_every_promise_and_removes_its_files(tmp_path: Path) -> None:
    """The longer it runs, the longer its lease lasts, which must outlive a stall."""
    process = lessor_process("demo", "--seconds", "20", "--json", env=os.environ | {"TMPDIR": str(tmp_path)})
    done = finish(process)
    assert done.code == 0, done
    assert set(done.json) == {"acquisitions", "overlaps", "tokens_increasing", "lease_survived", "outage_ms"}
    assert done.json["acquisitions"] > 0
    assert (done.json["overlaps"], done.json["tokens_increasing"], done.json["lease_survived"]) == (0, True, True)
    assert done.json["outage_ms"] > 0
    assert done.err == ""
    assert list(tmp_path.iterdir()) == []
    assert find_processes(str(tmp_path)) == []


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_signal_that_ends_the_demo_ends_all_its_processes(number: signal.Signals, tmp_path: Path) -> None:
    process = lessor_process("demo", "--seconds", "40", env=os.environ | {"TMPDIR": str(tmp_path)})
    assert process.stdout is not None
    while "compete" not in process.stdout.readline():
        pass
    assert len(find_processes(str(tmp_path))) >= 3, "the nodes are running"
    process.send_signal(number)
    code = finish(process).code
    until(lambda: not find_processes(str(tmp_path)), "every process has ended")
    if number == signal.SIGKILL:
        return  # after SIGKILL no process can remove the directory
    assert code == exit_codes.SIGNALLED + number
    assert list(tmp_path.iterdir()) == []


@pytest.mark.deep
def test_an_early_ctrl_c_leaves_no_directory(tmp_path: Path) -> None:
    process = lessor_process("demo", env=os.environ | {"TMPDIR": str(tmp_path)})
    until(lambda: list(tmp_path.iterdir()), "the directory is there", interval=0)
    process.send_signal(signal.SIGINT)
    done = finish(process)
    assert done.code == exit_codes.INTERRUPTED
    assert done.err == "lessor demo: interrupted; all processes were stopped\n"
    assert list(tmp_path.iterdir()) == []


# The demo with the dashboard.


@pytest.mark.deep
def test_the_web_demo_serves_a_workload_until_ctrl_c(tmp_path: Path) -> None:
    process = lessor_process("demo", "--web", "--web-port", "0", env=os.environ | {"TMPDIR": str(tmp_path)})
    assert process.stdout is not None
    url = next(match[0] for line in process.stdout if (match := re.search(r"http://[\d.:]+", line)))

    def has_every_kind_of_claim() -> bool:
        with build_opener(ProxyHandler({})).open(f"{url}/api/leases", timeout=60) as response:
            leases = json.load(response)["leases"]
        modes = {resource["mode"] for lease in leases for resource in lease["resources"]}
        return modes == {"write", "read", "count"} and any(lease["waiting"] for lease in leases)

    until(has_every_kind_of_claim, "the workload is running")
    process.send_signal(signal.SIGINT)
    done = finish(process)
    assert (done.code, done.err) == (exit_codes.OK, "")
    assert list(tmp_path.iterdir()) == []
    assert find_processes(str(tmp_path)) == []


def test_the_web_demo_explains_that_its_port_is_taken(run: Run) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        done = run("demo", "--web", "--web-port", str(port))
    assert (done.code, done.out) == (exit_codes.FAILED, "")
    assert f"port {port}: Address already in use; choose another --web-port" in done.err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--web", "--json"), "--json cannot be used with --web"),
        (("--web", "--seconds", "10"), "--seconds cannot be used with --web"),
        (("--web-port", "9010"), "--web-port requires --web"),
    ],
)
def test_options_of_the_other_demo_are_rejected(arguments: tuple[str, ...], message: str, run: Run) -> None:
    done = run("demo", *arguments)
    assert done.code == exit_codes.USAGE
    assert message in done.err


def test_the_web_demo_explains_how_to_install_the_web_extra(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uvicorn", None)
    done = run("demo", "--web")
    assert done.code == exit_codes.USAGE
    assert 'pip install ".[web]"' in done.err
