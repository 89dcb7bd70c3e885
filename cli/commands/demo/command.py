"""`lessor demo`: runs three servers and four clients, kills the leader while a lease is held, and checks the result."""

import argparse
import os
import signal
import subprocess
import time
from dataclasses import asdict, dataclass
from types import TracebackType
from typing import Any, Final, NoReturn, Self

from ....client.interpreter import environment, python
from ....client.sync.client import Client, Lease, connect
from ....core.errors import LessorError
from ....testing.local_cluster import ClusterFailed, LocalCluster
from ... import exit_codes
from ...errors import require_server
from ...options import add_json, duration
from ...output import complain, print_json
from ...parser import Commands, Parser
from ...tempdir import Made, temporary_directory
from .contender import NAMESPACE
from .ledger import ENTER, LedgerReader, Verdict, judge
from .narrator import Story

SUMMARY = "See lessor work in 15 seconds: the leader of three servers is killed while a client holds a lock."
NOTES = """
The demo starts three servers on free ports of this machine, and four clients that compete for one lock. The holder of
the lock writes to a shared file. The demo kills the leader while the lock is held, and restarts it later. At the end it
checks the file for two holders at the same time, and removes everything that it made.

--json prints one object:
  acquisitions        how often a client acquired the lock
  overlaps            how often two clients held it at the same time
  tokens_increasing   whether each token was larger than all earlier ones
  lease_survived      whether the leases that were held during the kill kept their tokens
  outage_ms           the longest time without a grant after the kill
"""
EXAMPLES = """
lessor demo
lessor demo --seconds 30
lessor demo --json | jq .outage_ms
"""

CONTENDERS: Final = "ABCD"
KEEPER: Final = "the-primary"
KEEPER_TTL_MAX_S: Final = 10.0
"""Longer than a busy machine stalls. In a short demo it is half of the demo's length. Two thirds of the demo remain
after the kill, so the lease lasts until the end only if the new leader renews it."""
SECONDS_MIN: Final = 4.0
SECONDS_MAX: Final = 40.0
SECONDS: Final = 12.0
END_AFTER_S: Final = 18
"""Time for starting and stopping, in addition to the longest demo. Then the demo gives up, in all within a minute."""

BAR_S: Final = 0.05
BARS_ALIVE_S: Final = 3.0
BARS_BEFORE_S: Final = 1.3
BARS_AFTER_S: Final = 1.8
FIRST_GRANT_S: Final = 20
"""The clients are new processes, which take seconds to start on a busy machine."""
FRESH_NS: Final = 4_000_000
"""A hold that began less than this ago lasts until the signal has reached the leader: the work takes twice as long."""


@dataclass(frozen=True, slots=True)
class Summary:
    """What `--json` prints."""

    acquisitions: int
    overlaps: int
    tokens_increasing: bool
    lease_survived: bool
    outage_ms: int

    @property
    def kept(self) -> bool:
        """Whether every promise was kept."""
        return self.acquisitions > 0 and self.overlaps == 0 and self.tokens_increasing and self.lease_survived


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "demo",
        help="see it work on this machine",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="a promise was broken, or the demo could not run",
    )
    parser.option(
        "--seconds",
        metavar="TIME",
        read=duration,
        default=SECONDS,
        shown="12s",
        help=f"how long the clients compete, {SECONDS_MIN:g}s to {SECONDS_MAX:g}s",
    )
    parser.switch("--secure", help="encrypt all connections, with keys for the nodes and the clients")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Run the demo and return its exit code."""
    if not SECONDS_MIN <= options.seconds <= SECONDS_MAX:
        limits = f"{SECONDS_MIN:g} and {SECONDS_MAX:g}"
        options.parser.error(f"--seconds must be between {limits}, got {options.seconds:g}")
    require_server("lessor demo")
    story = Story(silent=options.json)
    signal.signal(signal.SIGALRM, _time_out)
    signal.alarm(END_AFTER_S + int(SECONDS_MAX))
    try:
        with temporary_directory("lessor-demo-") as made:
            summary = _run(made, story, options.seconds, secure=options.secure)
    except KeyboardInterrupt as interrupt:
        complain("demo", "interrupted; all processes have ended")
        return exit_codes.of_interrupt(interrupt)
    except LessorError as error:
        complain("demo", str(error))
        return exit_codes.FAILED
    finally:
        signal.alarm(0)
    if options.json:
        print_json(asdict(summary))
    return exit_codes.OK if summary.kept else exit_codes.FAILED


def _run(made: Made, story: Story, seconds: float, *, secure: bool) -> "Summary":
    """Run the demo in a directory. Keep it if a promise was broken, or if the demo failed."""
    try:
        with LocalCluster(3, made.path, name="demo", secure=secure) as cluster, Contenders(cluster) as contenders:
            summary = Demo(cluster, contenders, story, seconds).run()
        made.keep = not summary.kept
    except Exception:
        made.keep = True
        raise
    finally:
        story.end()
        if made.keep:
            complain("demo", f"logs and data are kept in {made.path}")
    return summary


class Contenders:
    """The client processes."""

    def __init__(self, cluster: LocalCluster) -> None:
        """Start no process yet."""
        self._cluster = cluster
        self._processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        """Start all clients."""
        for name in CONTENDERS:
            command = python("lessor.cli.commands.demo.contender", name, self._cluster.endpoints)
            with (self._cluster.directory / f"client{name}.log").open("wb") as log:
                self._processes.append(
                    subprocess.Popen(  # noqa: S603 - our own command
                        [*command, str(self._cluster.directory), str(os.getpid())],
                        stdin=subprocess.PIPE,
                        stdout=log,
                        stderr=log,
                        env=environment(),
                        process_group=0,
                    )
                )

    def stop(self) -> None:
        """Let each client finish its current hold, and wait until it ends."""
        for process in self._processes:
            assert process.stdin is not None
            process.stdin.close()
        for name, process in zip(CONTENDERS, self._processes, strict=True):
            try:
                code = process.wait(10)
            except subprocess.TimeoutExpired:
                raise ClusterFailed(f"client {name} did not end within 10 s") from None
            if code:
                raise ClusterFailed(f"client {name} failed with exit code {code}")

    def __enter__(self) -> Self:
        """Return the contenders."""
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Kill all clients that still run."""
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.wait()


class Demo:
    """The steps of the demo."""

    def __init__(self, cluster: LocalCluster, contenders: Contenders, story: Story, seconds: float) -> None:
        """Prepare the demo."""
        self.cluster = cluster
        self.contenders = contenders
        self.story = story
        self.seconds = seconds
        self.ledger = LedgerReader(cluster.directory)
        self.leader = 0
        self.began = 0.0
        self.killed_ns = (0, 0)  # before and after the signal was sent

    def run(self) -> Summary:
        """Run all steps, and return the result."""
        story, cluster = self.story, self.cluster
        story.title("lessor demo: three servers, four clients, one lock, and the leader is killed")
        begin = time.monotonic()
        cluster.start()
        story.say("start", f"three nodes, each with its own process and data directory, at {cluster.endpoints}")
        self.leader = cluster.wait_for_leader()
        story.say("elect", f"node {self.leader} leads, {time.monotonic() - begin:.1f} s after the start")
        with connect(cluster.endpoints, NAMESPACE, holder="the demo", session_timeout=5) as client:
            ttl_s = min(KEEPER_TTL_MAX_S, self.seconds / 2)
            keeper = client.acquire(KEEPER, ttl_s, timeout=10)
            story.say("hold", f"the demo holds {KEEPER!r} with a ttl of {ttl_s:g} s: token {keeper.token}")
            self.contenders.start()
            story.say("compete", f"clients {', '.join(CONTENDERS)} want one lock; its holder writes to a shared file")
            self._wait_for_first_grant()
            self.began = time.monotonic()
            self._watch_until(self.seconds / 3)
            self._kill()
            self._watch_until(self.seconds * 2 / 3)
            self._restart()
            self._watch_until(self.seconds)
            self.contenders.stop()
            ended_ns = time.monotonic_ns()
            self.ledger.read()
            return self._sum_up(client, keeper, ended_ns)

    def _wait_for_first_grant(self) -> None:
        deadline = time.monotonic() + FIRST_GRANT_S
        while not any(record.kind == ENTER for record in self.ledger.read()):
            if time.monotonic() > deadline:
                raise ClusterFailed(f"no client gets the lock{self.cluster.ends_of_logs(*self.cluster.nodes)}")
            time.sleep(0.01)

    def _watch_until(self, seconds: float) -> None:
        while (passed := time.monotonic() - self.began) < seconds:
            self._show_progress(passed)
            time.sleep(0.05)

    def _show_progress(self, passed: float) -> None:
        self.ledger.read()
        entered = [record for record in self.ledger.records if record.kind == ENTER]
        if not entered:
            return
        shares = "  ".join(f"{name} {sum(record.client == name for record in entered):>3}" for name in CONTENDERS)
        now = time.monotonic_ns()
        counts = _per_bar([record.at_ns for record in entered], now - int(BARS_ALIVE_S * 1e9), now)[:-1]
        self.story.progress(f"{passed:4.1f} s  token {entered[-1].token:>4}   {shares}", counts)

    # --- killing and restarting the leader ---------------------------------------------------------------------------

    def _kill(self) -> None:
        self.leader = self.cluster.wait_for_leader()
        deadline = time.monotonic() + 2  # a busy machine may never show a hold in time
        while not (held := self._lock_just_acquired()) and time.monotonic() < deadline:
            time.sleep(0.0005)
        before = time.monotonic_ns()
        os.kill(self.cluster.pid_of(self.leader), signal.SIGKILL)
        self.killed_ns = (before, time.monotonic_ns())
        self.cluster.kill(self.leader)
        last = self.ledger.records[-1]
        moment = f"{last.client} holds token {last.token}" if held else "the clients compete"
        self.story.say("kill", f"SIGKILL to node {self.leader}, the leader, while {moment}", "red")
        leader = self.cluster.wait_for_leader(10, other_than=self.leader)
        passed_ms = (time.monotonic_ns() - before) / 1e6
        self.story.say(
            "elect", f"node {leader} leads, {passed_ms:.0f} ms after the kill; two of three nodes are enough"
        )

    def _lock_just_acquired(self) -> bool:
        added = self.ledger.read()
        return bool(added) and added[-1].kind == ENTER and time.monotonic_ns() - added[-1].at_ns < FRESH_NS

    def _restart(self) -> None:
        begin = time.monotonic()
        self.cluster.restart(self.leader)
        self.cluster.wait_until_caught_up(self.leader)
        passed = time.monotonic() - begin
        self.story.say(
            "restart", f"node {self.leader} runs again with its old data, and has caught up after {passed:.1f} s"
        )

    # --- the result --------------------------------------------------------------------------------------------------

    def _sum_up(self, client: Client, keeper: Lease, ended_ns: int) -> Summary:
        verdict = judge(self.ledger.records)
        held = verdict.held_at(*self.killed_ns)
        survived = verdict.released.get(held, False) if held else True
        kept = _is_kept(client, keeper)
        outage_ms = round(verdict.longest_gap_ns(self.killed_ns[0], ended_ns) / 1e6)
        summary = Summary(
            acquisitions=verdict.acquisitions,
            overlaps=verdict.overlaps,
            tokens_increasing=verdict.tokens_increasing,
            lease_survived=kept and survived and not verdict.lost,
            outage_ms=outage_ms,
        )
        self._print_result(summary, verdict, held, keeper, survived=survived, kept=kept)
        return summary

    def _print_result(
        self, summary: Summary, verdict: Verdict, held: int, keeper: Lease, *, survived: bool, kept: bool
    ) -> None:
        story = self.story
        story.blank()
        killed = self.killed_ns[0]
        before, after = killed - int(BARS_BEFORE_S * 1e9), killed + int(BARS_AFTER_S * 1e9)
        story.say("grants", story.bars(_per_bar(verdict.entered_ns, before, after)))
        place = killed // int(BAR_S * 1e9) - before // int(BAR_S * 1e9)
        story.say("", f"{'':{place}}^ the kill; each bar is {BAR_S * 1000:.0f} ms", "dim")
        shares = ", ".join(
            f"{name} {sum(client == name for _, _, client in verdict.spans.values())}" for name in CONTENDERS
        )
        self._check(summary.acquisitions > 0, f"{summary.acquisitions} acquisitions: {shares}")
        self._check(summary.overlaps == 0, f"{summary.overlaps} overlaps: one holder at a time")
        self._check(summary.tokens_increasing, "each token was larger than all earlier ones, also under the new leader")
        if held:
            client_name = verdict.spans[held][2]
            self._check(survived, f"the lock outlived the leader: {client_name} released token {held} at the new one")
        self._check(kept, f"{KEEPER!r} was held from the start to the end with token {keeper.token}")
        story.say("outage", f"{summary.outage_ms} ms: the longest time without a grant after the kill", "yellow")
        for failure in verdict.failures:
            story.say("note", f"client {failure}", "yellow")
        story.blank()
        if summary.kept:
            story.say("result", "every promise was kept", "green")
        else:
            story.say("result", "A PROMISE WAS BROKEN", "red")

    def _check(self, good: bool, text: str) -> None:  # noqa: FBT001 - the first word of the line
        self.story.say("ok" if good else "BROKEN", text, "green" if good else "red")


def _is_kept(client: Client, keeper: Lease) -> bool:
    """Return whether the demo's own lease is held, both for its client and for the service."""
    holder = next((view for view in client.describe(KEEPER) if not view.waiting), None)
    return keeper.held and holder is not None and holder.token == keeper.token


def _per_bar(moments_ns: list[int], from_ns: int, to_ns: int) -> list[int]:
    """Return how many of these times fall into each bar between two times."""
    bar_ns = int(BAR_S * 1e9)
    # Bars start at multiples of their length. Otherwise their heights would change while they move.
    first = from_ns // bar_ns
    counts = [0] * (to_ns // bar_ns - first + 1)
    for moment in moments_ns:
        if first <= moment // bar_ns < first + len(counts):
            counts[moment // bar_ns - first] += 1
    return counts


def _time_out(_number: int, _frame: Any) -> NoReturn:
    raise ClusterFailed(f"the demo has not finished after {END_AFTER_S + SECONDS_MAX:g} s, and was stopped")
