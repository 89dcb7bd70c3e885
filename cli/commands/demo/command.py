"""`lessor demo`: run three servers and four clients, kill the leader while a lease is held, and check the result."""

import argparse
import os
import signal
import subprocess
import time
from contextlib import closing
from dataclasses import asdict, dataclass
from typing import Any, Final, NoReturn

from ....client.runtime.interpreter import build_command
from ....client.sync.client import Client, Lease, connect
from ....core.errors import LessorError
from ....platforms.posix import require_posix
from ....testing.launcher import ClusterFailed, spawn
from ....testing.local_cluster import LocalCluster
from ... import exit_codes
from ...errors import require_server
from ...options import add_json, duration, port
from ...output import print_error, print_json
from ...parser import Commands, Parser
from ...tempdir import TempDir, temporary_directory
from .contender import NAMESPACE
from .ledger import ENTER, Audit, LedgerReader, audit_ledger
from .narrator import Narrator
lazy from .web import run_web_demo

SUMMARY = "See lessor work in 15 seconds: start three servers and kill the leader while a client holds a lock."
NOTES = """
The demo starts three servers on free local ports, and four clients that compete for one lock. Whoever holds the lock
writes to a shared file. The demo kills the leader while the lock is held, and later restarts it. Finally it checks the
file for overlapping holders and cleans up after itself.

With --web, the demo instead runs an example workload and serves the dashboard until you press Ctrl-C. Clients queue,
share locks and crash, an operator breaks a lease, and the leader is killed every few minutes.

--json prints one object:
  acquisitions        how many times the lock was acquired
  overlaps            how many times two clients held it at once
  tokens_increasing   whether each token was larger than all earlier ones
  lease_survived      whether the leases held when the leader was killed kept their tokens
  outage_ms           the longest time without a grant after the kill
"""
EXAMPLES = """
lessor demo
lessor demo --web
lessor demo --seconds 30
lessor demo --json | jq .outage_ms
"""

CONTENDER_NAMES: Final = "ABCD"
PRIMARY_LEASE: Final = "the-primary"
"""A lease that the demo itself holds from start to finish."""
PRIMARY_TTL_MAX_S: Final = 10.0
"""The primary lease's TTL is half the run time, up to this limit, which is long enough to survive stalls on a busy
machine. Two thirds of the run remain after the kill, so the lease survives only if the new leader renews it."""
SECONDS_MIN: Final = 4.0
SECONDS_MAX: Final = 40.0
DEFAULT_PORT: Final = 9009
OVERALL_TIMEOUT_S: Final = int(SECONDS_MAX) + 18
"""The longest run plus time for startup and shutdown, so that the demo always exits within a minute."""
FIRST_GRANT_TIMEOUT_S: Final = 20
"""Allows for starting the client processes, which can take several seconds on a busy machine."""
RECENT_GRANT_NS: Final = 4_000_000
"""A lock acquired within this window will still be held when the signal reaches the leader, because the holder's work
takes at least twice as long."""

# Time spans for the sparklines of grants: one bar, the live view, and the final chart on either side of the kill.
BAR_NS: Final = 50_000_000
LIVE_WINDOW_NS: Final = 3_000_000_000
BEFORE_KILL_NS: Final = 1_300_000_000
AFTER_KILL_NS: Final = 1_800_000_000


@dataclass(frozen=True, slots=True)
class Summary:
    """The result of the demo, as printed by `--json`."""

    acquisitions: int
    overlaps: int
    tokens_increasing: bool
    lease_survived: bool
    outage_ms: int

    @property
    def passed(self) -> bool:
        return self.acquisitions > 0 and self.overlaps == 0 and self.tokens_increasing and self.lease_survived


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "demo",
        help="see it work on this machine",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="a guarantee was violated, or the demo could not run",
    )
    parser.option(
        "--seconds",
        env=True,
        parse=duration,
        default="12s",
        help=f"how long the clients compete, {SECONDS_MIN:g}s to {SECONDS_MAX:g}s",
    )
    parser.switch("--web", env=True, help="run an example workload with the dashboard until Ctrl-C")
    parser.option(
        "--web-port",
        env=True,
        parse=port,
        default=DEFAULT_PORT,
        help="the dashboard's port, with --web; 0 picks a free port",
    )
    parser.switch("--secure", env=True, help="encrypt all connections, with keys for the nodes and the clients")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    require_posix("this command", "try `lessor serve --dev` and `lessor web`")
    if options.web:
        return _run_with_dashboard(options)
    if "web-port" in options.on_command_line:
        options.parser.error("--web-port requires --web")
    if not SECONDS_MIN <= options.seconds <= SECONDS_MAX:
        options.parser.error(f"--seconds must be between {SECONDS_MIN:g} and {SECONDS_MAX:g}, got {options.seconds:g}")
    require_server("lessor demo")
    narrator = Narrator(quiet=options.json)
    signal.signal(signal.SIGALRM, _raise_timeout)
    signal.alarm(OVERALL_TIMEOUT_S)
    try:
        with temporary_directory("lessor-demo-") as directory:
            summary = _run_demo(directory, narrator, options.seconds, secure=options.secure)
    except KeyboardInterrupt as interrupt:
        print_error("demo", "interrupted; all processes were stopped")
        return exit_codes.from_interrupt(interrupt)
    except LessorError as error:
        print_error("demo", str(error))
        return exit_codes.FAILED
    finally:
        signal.alarm(0)
    if options.json:
        print_json(asdict(summary))
    return exit_codes.OK if summary.passed else exit_codes.FAILED


def _run_with_dashboard(options: argparse.Namespace) -> int:
    for name in ("seconds", "json"):
        if name in options.on_command_line and getattr(options, name):
            options.parser.error(f"--{name} cannot be used with --web, which runs until you press Ctrl-C")
    require_server("lessor demo")
    narrator = Narrator()
    try:
        run_web_demo(narrator, options.web_port, secure=options.secure)
    except KeyboardInterrupt:  # the normal way to end it, as for `lessor web`
        narrator.print_step("stop", "all processes were stopped, and their data was removed")
        return exit_codes.OK


def _run_demo(directory: TempDir, narrator: Narrator, seconds: float, *, secure: bool) -> Summary:
    """Run the demo in `directory`, which is kept for inspection if anything goes wrong."""
    try:
        with (
            LocalCluster(3, directory.path, name="demo", secure=secure) as cluster,
            closing(Contenders(cluster)) as contenders,
        ):
            summary = Demo(cluster, contenders, narrator, seconds).run()
        directory.keep = not summary.passed
    except Exception:
        directory.keep = True
        raise
    finally:
        narrator.clear_progress()
        if directory.keep:
            print_error("demo", f"logs and data are kept in {directory.path}")
    return summary


class Contenders:
    """The client processes that compete for the lock."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        directory = self._cluster.directory
        for name in CONTENDER_NAMES:
            arguments = (name, self._cluster.endpoints, str(directory), str(os.getpid()))
            command = build_command("lessor.cli.commands.demo.contender", *arguments)
            self._processes[name] = spawn(command, directory / f"client{name}.log")

    def stop(self) -> None:
        """Let each client finish its current iteration, and wait for it to exit."""
        for process in self._processes.values():
            assert process.stdin is not None
            process.stdin.close()
        for name, process in self._processes.items():
            try:
                code = process.wait(10)
            except subprocess.TimeoutExpired:
                raise ClusterFailed(f"client {name} did not exit within 10 s") from None
            if code:
                raise ClusterFailed(f"client {name} failed with exit code {code}")

    def close(self) -> None:
        """Kill any clients that are still running."""
        for process in self._processes.values():
            process.kill()
        for process in self._processes.values():
            process.wait()


class Demo:
    """Drives the demo from startup to the final report."""

    def __init__(self, cluster: LocalCluster, contenders: Contenders, narrator: Narrator, seconds: float) -> None:
        self.cluster = cluster
        self.contenders = contenders
        self.narrator = narrator
        self.seconds = seconds
        self.ledger = LedgerReader(cluster.directory)
        self.started_at = 0.0
        self.kill_interval_ns = (0, 0)  # just before and just after the signal was sent

    def run(self) -> Summary:
        cluster, print_step = self.cluster, self.narrator.print_step
        self.narrator.print_title("lessor demo: three servers, four clients, one lock and a leader crash")
        launched_at = time.monotonic()
        cluster.start()
        print_step("start", f"three nodes, each with its own process and data directory, at {cluster.endpoints}")
        leader = cluster.wait_for_leader()
        print_step("elect", f"node {leader} was elected leader after {time.monotonic() - launched_at:.1f} s")
        with connect(cluster.endpoints, NAMESPACE, holder="the demo", session_timeout=5) as client:
            ttl_s = min(PRIMARY_TTL_MAX_S, self.seconds / 2)
            primary = client.acquire(PRIMARY_LEASE, ttl=ttl_s, timeout=10)
            print_step("hold", f"the demo holds {PRIMARY_LEASE!r} with a TTL of {ttl_s:g} s: token {primary.token}")
            self.contenders.start()
            names = ", ".join(CONTENDER_NAMES)
            print_step("compete", f"clients {names} compete for one lock; the holder writes to a shared file")
            self._wait_for_first_grant()
            self.started_at = time.monotonic()
            self._show_progress_until(self.seconds / 3)
            victim = self._kill_leader()
            self._show_progress_until(self.seconds * 2 / 3)
            self._restart(victim)
            self._show_progress_until(self.seconds)
            self.contenders.stop()
            finished_ns = time.monotonic_ns()
            self.ledger.read()
            return self._report(client, primary, finished_ns)

    def _wait_for_first_grant(self) -> None:
        deadline = time.monotonic() + FIRST_GRANT_TIMEOUT_S
        while not any(record.kind == ENTER for record in self.ledger.read()):
            if time.monotonic() > deadline:
                raise ClusterFailed(f"no client acquired the lock{self.cluster.log_tail(*self.cluster.nodes)}")
            time.sleep(0.01)

    def _show_progress_until(self, seconds: float) -> None:
        while (elapsed := time.monotonic() - self.started_at) < seconds:
            self._update_progress(elapsed)
            time.sleep(0.05)

    def _update_progress(self, elapsed: float) -> None:
        self.ledger.read()
        grants = [record for record in self.ledger.records if record.kind == ENTER]
        if not grants:
            return
        tally = "  ".join(f"{name} {sum(grant.client == name for grant in grants):>3}" for name in CONTENDER_NAMES)
        now = time.monotonic_ns()
        counts = _histogram([grant.at_ns for grant in grants], now - LIVE_WINDOW_NS, now)[:-1]
        self.narrator.update_progress(f"{elapsed:4.1f} s  token {grants[-1].token:>4}   {tally}", counts)

    # --- killing and restarting the leader ---------------------------------------------------------------------------

    def _kill_leader(self) -> int:
        """Kill the leader, ideally while the lock is held, and wait for a new one. Return the killed node's ID."""
        victim = self.cluster.wait_for_leader()
        deadline = time.monotonic() + 2  # on a busy machine, we may never observe a grant in time
        while not (is_held := self._was_just_acquired()) and time.monotonic() < deadline:
            time.sleep(0.0005)
        before_ns = time.monotonic_ns()
        os.kill(self.cluster.pid(victim), signal.SIGKILL)  # sent directly: `cluster.kill` also waits for the exit
        self.kill_interval_ns = (before_ns, time.monotonic_ns())
        self.cluster.kill(victim)
        last = self.ledger.records[-1]
        situation = f"{last.client} holds token {last.token}" if is_held else "the clients are competing"
        self.narrator.print_step("kill", f"SIGKILL to node {victim}, the leader, while {situation}", "red")
        leader = self.cluster.wait_for_leader(10, other_than=victim)
        elapsed_ms = (time.monotonic_ns() - before_ns) / 1e6
        self.narrator.print_step(
            "elect", f"node {leader} took over {elapsed_ms:.0f} ms after the kill; two of three nodes form a majority"
        )
        return victim

    def _was_just_acquired(self) -> bool:
        records = self.ledger.read()
        return bool(records) and records[-1].kind == ENTER and time.monotonic_ns() - records[-1].at_ns < RECENT_GRANT_NS

    def _restart(self, node: int) -> None:
        restarted_at = time.monotonic()
        self.cluster.start(node)
        self.cluster.wait_until_caught_up(node)
        elapsed = time.monotonic() - restarted_at
        self.narrator.print_step("restart", f"node {node} restarted with its data and caught up in {elapsed:.1f} s")

    # --- the report --------------------------------------------------------------------------------------------------

    def _report(self, client: Client, primary: Lease, finished_ns: int) -> Summary:
        audit = audit_ledger(self.ledger.records)
        token = audit.token_held_during(*self.kill_interval_ns)
        lock_survived = audit.released.get(token, False) if token else True
        primary_survived = _is_still_held(client, primary)
        summary = Summary(
            acquisitions=audit.acquisitions,
            overlaps=audit.overlaps,
            tokens_increasing=audit.tokens_increasing,
            lease_survived=primary_survived and lock_survived and not audit.lost,
            outage_ms=round(audit.longest_gap_ns(self.kill_interval_ns[0], finished_ns) / 1e6),
        )
        self._print_grants(audit)
        print_check = self.narrator.print_check
        if token:
            holder = audit.spans[token][2]
            print_check(
                f"the lock outlived the leader: {holder} released token {token} after the failover",
                passed=lock_survived,
            )
        print_check(f"{PRIMARY_LEASE!r} was held throughout with token {primary.token}", passed=primary_survived)
        self._print_conclusion(summary, audit)
        return summary

    def _print_grants(self, audit: Audit) -> None:
        narrator, killed_ns = self.narrator, self.kill_interval_ns[0]
        start_ns, end_ns = killed_ns - BEFORE_KILL_NS, killed_ns + AFTER_KILL_NS
        narrator.print_line()
        narrator.print_step("grants", narrator.sparkline(_histogram(audit.grant_times_ns, start_ns, end_ns)))
        column = killed_ns // BAR_NS - start_ns // BAR_NS
        narrator.print_step("", f"{'':{column}}^ leader killed; each bar is {BAR_NS / 1e6:.0f} ms", "dim")
        holders = [holder for _, _, holder in audit.spans.values()]
        tally = ", ".join(f"{name} {holders.count(name)}" for name in CONTENDER_NAMES)
        narrator.print_check(f"{audit.acquisitions} acquisitions: {tally}", passed=audit.acquisitions > 0)
        narrator.print_check(f"{audit.overlaps} overlaps: one holder at a time", passed=audit.overlaps == 0)
        narrator.print_check(
            "each token was larger than all earlier ones, even under the new leader", passed=audit.tokens_increasing
        )

    def _print_conclusion(self, summary: Summary, audit: Audit) -> None:
        print_step = self.narrator.print_step
        print_step("outage", f"{summary.outage_ms} ms: the longest time without a grant after the kill", "yellow")
        for failure in audit.failures:
            print_step("note", f"client {failure}", "yellow")
        self.narrator.print_line()
        if summary.passed:
            print_step("result", "all guarantees held", "green")
        else:
            print_step("result", "A GUARANTEE WAS VIOLATED", "red")


def _is_still_held(client: Client, primary: Lease) -> bool:
    """Return whether both the client and the service consider the primary lease held."""
    holder = next((view for view in client.describe(PRIMARY_LEASE) if not view.waiting), None)
    return primary.held and holder is not None and holder.token == primary.token


def _histogram(timestamps_ns: list[int], start_ns: int, end_ns: int) -> list[int]:
    """Split the interval into bars and count the timestamps that fall into each one."""
    # Align bars to multiples of their width, so that their heights stay constant as they scroll.
    first = start_ns // BAR_NS
    counts = [0] * (end_ns // BAR_NS - first + 1)
    for timestamp in timestamps_ns:
        if 0 <= (index := timestamp // BAR_NS - first) < len(counts):
            counts[index] += 1
    return counts


def _raise_timeout(_signum: int, _frame: Any) -> NoReturn:
    raise ClusterFailed(f"the demo did not finish within {OVERALL_TIMEOUT_S} s and was aborted")
