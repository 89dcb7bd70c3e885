"""Checks the Spin model in consensus.pml: the design passes an exhaustive search, and each known bug is caught."""

# ruff: noqa: INP001, S603, T201 - a script that runs Spin and the compiler, and prints their results

import argparse
import json
import os
import re
import resource
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass
from pathlib import Path

MODEL = Path(__file__).resolve().with_name("consensus.pml")
BUILD = MODEL.parent.parent / "build" / "model"

CPU_SECONDS_MAX = 120  # for each tool; a limit on elapsed time would fail on a busy machine
MEMORY_MB = 2048
JOBS = 2
DEPTH = 10_000

# Spin exits with 0 and reports no errors even if the search was incomplete.
CUT_OFF = re.compile(r"max search depth too small|reached -DMEMLIM bound|out of memory|Search not completed")

EXAMPLES = """examples:
  make model                        run all checks
  make model ARGS=split-progress    run one; build/model/split-progress/counterexample.txt shows how it fails
"""


@dataclass(frozen=True)
class Check:
    """A configuration of the model to verify."""

    name: str
    defines: str
    reaches: str = ""
    """The witness states that the search must reach."""
    violates: str = ""
    """For a known bug: the assertion that must fail."""
    is_large: bool = False
    """Whether the search takes long enough to repay an optimized build and a large hash table."""


REPLACE = "REPLACE TERMS=3"
CRASH = "REPLACE TERMS=2 CONCURRENT=2 CRASHES LOST_DISK"
ADD = "ADD TERMS=2 CONCURRENT=2"
REMOVE = "REMOVE TERMS=3 LOST_DISK PROGRESS"
PROGRESS = "REPLACE TERMS=3 PROGRESS"
JOINERS = "REPLACE TERMS=2 LOST_DISK ADMIT_JOINERS"

CHANGES = "new_members_choose entry_chosen_again change_recovered change_interrupted"
JOINS = "joiner_copies_before_change joiner_completes_quorum joiner_leads"
CRASHES = "crash_before_promise_is_sent crash_before_accepted_is_sent"

# Each bug is injected into a passing configuration, or a subset of one, so any failure is due to the bug.
CHECKS = (
    Check(
        "replace",
        REPLACE,
        reaches=f"{CHANGES} {JOINS} no_op_replaces_change old_members_choose_after_new follower_applies",
        is_large=True,
    ),
    Check(
        "crash",
        CRASH,
        reaches=f"{CHANGES} {JOINS} {CRASHES} chosen_during_later_election chosen_after_disk_loss",
        is_large=True,
    ),
    Check("add", ADD, reaches=f"{CHANGES} {JOINS} chosen_during_later_election follower_applies"),
    Check("remove", REMOVE, reaches=f"{CHANGES} chosen_after_disk_loss packet_of_lost_disk_dropped"),
    Check("progress", PROGRESS, reaches="learns_from_unknown_node serves_without_old_majority"),
    Check("joiners", JOINERS, reaches=JOINS),
    Check("split-progress", f"{REPLACE} SPLIT_PROGRESS", violates="nodes_apply_the_same"),
    Check("joiner-votes-at-once", f"{JOINERS} JOINER_VOTES_AT_ONCE", violates="nodes_apply_the_same"),
    Check("admit-by-number", "REMOVE TERMS=2 LOST_DISK ADMIT_BY_NUMBER", violates="nodes_apply_the_same"),
    Check("promise-before-write", f"{CRASH} PROMISE_BEFORE_WRITE", violates="one_entry_per_slot"),
    Check("accepted-before-write", f"{CRASH} ACCEPTED_BEFORE_WRITE", violates="one_entry_per_slot"),
    Check("propose-after-change", f"{REPLACE} PROPOSE_AFTER_CHANGE", violates="nodes_apply_the_same"),
    Check("no-no-op-rule", f"{REPLACE} NO_NO_OP_RULE", violates="change_divides_log"),
    Check("no-epoch-filter", f"{PROGRESS} NO_EPOCH_FILTER", violates="entries_keep_epoch"),
    Check("any-watermark", f"{REPLACE} ANY_WATERMARK", violates="nodes_apply_the_same"),
    Check("vote-before-applying", f"{PROGRESS} VOTE_BEFORE_APPLYING", violates="majority_serves"),
    Check("learn-from-members", f"{PROGRESS} LEARN_FROM_MEMBERS", violates="majority_serves"),
)


@dataclass(frozen=True)
class Result:
    """The outcome of one check."""

    name: str
    passed: bool
    detail: str
    states: int
    cpu_seconds: float


class ToolError(Exception):
    """Spin, the compiler or the verifier failed or timed out."""


def limit_cpu_time() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # SIGXCPU would dump the verifier's memory
    resource.setrlimit(resource.RLIMIT_CPU, (CPU_SECONDS_MAX, CPU_SECONDS_MAX + 1))


def run(directory: Path, *command: str) -> str:
    """Run a command and return its stdout."""
    process = subprocess.run(
        command, cwd=directory, capture_output=True, text=True, preexec_fn=limit_cpu_time, check=False
    )
    if process.returncode == -signal.SIGXCPU:
        raise ToolError(f"{command[0]} did not finish within {CPU_SECONDS_MAX} seconds of CPU time")
    if process.returncode:
        raise ToolError(f"{command[0]} exited with {process.returncode}:\n{process.stdout}{process.stderr}")
    return process.stdout


def search(check: Check, directory: Path) -> str:
    """Build and run the verifier, and return its report. A counterexample is left in `directory`."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    shutil.copy(MODEL, directory)
    defines = [f"-D{define}" for define in check.defines.split()]
    if check.violates:
        defines.append(f"-DONLY={check.violates}")
    run(directory, "spin", *defines, "-a", MODEL.name)
    # Partial-order reduction gains nothing: all steps are global.
    options = ["-O1" if check.is_large else "-O0", "-DSAFETY", "-DNOREDUCE", "-DNOCOMP", f"-DMEMLIM={MEMORY_MB}"]
    run(directory, "gcc", "-w", *options, "-o", "pan", "pan.c")
    report = run(directory, "./pan", "-n", f"-m{DEPTH}", "-w24" if check.is_large else "-w20")
    (directory / "report.txt").write_text(report, encoding="utf-8")
    if (directory / f"{MODEL.name}.trail").exists():
        steps, _, _final_state = run(directory, "./pan", "-S").partition("spin: trail ends")
        (directory / "counterexample.txt").write_text(steps, encoding="utf-8")
    return report


def evaluate_report(check: Check, report: str) -> tuple[bool, str]:
    """Return whether the verifier's report matches the expectation, and a summary of it."""
    if violation := re.search(r"assertion violated (\S+)", report):
        return violation[1] == check.violates, f"violates {violation[1]}"
    if not re.search(r"errors: 0$", report, re.MULTILINE):
        return False, "the verifier reports an error"
    if cut_off := CUT_OFF.search(report):
        return False, f"the search is incomplete: {cut_off[0]}"
    if check.violates:
        return False, f"the bug is not caught: {check.violates} holds"
    reached = re.findall(r"^reached (\w+)$", report, re.MULTILINE)
    if missing := [witness for witness in check.reaches.split() if witness not in reached]:
        return False, f"never reaches {', '.join(missing)}"
    return True, f"holds; reaches all {len(check.reaches.split())} witnesses"


def cpu_seconds() -> float:
    """Return the CPU time used by child processes so far."""
    times = os.times()
    return times.children_user + times.children_system


def run_check(check: Check) -> Result:
    """Run one check in its own directory."""
    started, directory = cpu_seconds(), BUILD / check.name
    try:
        report = search(check, directory)
    except ToolError as error:
        report, passed, detail = "", False, str(error)
    else:
        passed, detail = evaluate_report(check, report)
        if not passed:
            detail += f"; see the .txt files in {directory}"
    states = re.search(r"(\S+) states, stored", report)
    return Result(check.name, passed, detail, int(float(states[1])) if states else 0, round(cpu_seconds() - started, 1))


def main() -> int:
    """Run the checks named on the command line and return the exit code."""
    checks = {check.name: check for check in CHECKS}
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=EXAMPLES, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="CHECK", help=f"any of {', '.join(checks)}; by default all")
    parser.add_argument("--json", action="store_true", help="print one JSON object for each check")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.names if name not in checks]:
        parser.error(f"there is no check {unknown[0]}; choose from {', '.join(checks)}")
    if missing := [tool for tool in ("spin", "gcc") if not shutil.which(tool)]:
        print(f"{' and '.join(missing)} not found; on Debian: apt-get install spin gcc libc6-dev", file=sys.stderr)
        return 1
    passed = True
    with ProcessPoolExecutor(JOBS) as pool:  # processes, so that each counts only the CPU time of its own tools
        for result in pool.map(run_check, [checks[name] for name in dict.fromkeys(arguments.names or checks)]):
            passed &= result.passed
            verdict, name = "ok" if result.passed else "FAILED", result.name
            line = f"{verdict:6} {name:21} {result.states:>9,} states {result.cpu_seconds:5.1f} s  {result.detail}"
            print(json.dumps(asdict(result)) if arguments.json else line, flush=True)
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
