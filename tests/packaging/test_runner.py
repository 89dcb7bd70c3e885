"""The order in which `.ci/run` runs its steps, and what it does when they fail. Stubs replace the steps themselves."""

import platform
import re
import shutil
import sys
from pathlib import Path

import pytest

from ..support.project import ROOT
from .test_parts import needs_git, run, set_head

pytestmark = [pytest.mark.slow, needs_git, pytest.mark.skipif(sys.platform != "linux", reason="the script needs Linux")]

QUICK = {"check", "cost", "docs"}
LONG = set("model test slow pythons stall windows lowest deep simulation mutants containers chaos demo".split())

DISPATCH = "if [[ ${1:-} == --step ]]; then\n"
STUBS = r"""
stub() {
  local parts=${LESSOR_TEST_PARTS:-}
  [[ $1 != mutants ]] || parts+=${LESSOR_MUTANTS_EVERY:-}
  echo "start $1 ${parts:+${LESSOR_TEST_PART:-}/$parts}" >>events
  [[ $1 != packages ]] || rm -rf .git # as root, the later steps run in a copy whose repository may be unreadable
  local action=on_$1
  eval "${!action:-}"
  echo "end $1" >>events
}
for function in $(compgen -A function stage_); do eval "$function() { stub ${function#stage_}; }"; done
stages=$(sed -E "s/^(${hasty:-none}) +[0-9]+/\1 1/" <<<"$stages")
"""


class Run:
    """Runs the script in a new checkout, whose commit selects part 3 of 8, 11 of 16 and 19 of 24.

    A variable `on_STEP` has the commands of that step, and `hasty` names a stage that times out after a second.
    """

    def __init__(self, checkout: Path, command: str = ".ci/run", **variables: str) -> None:
        shutil.copytree(ROOT / ".ci", checkout / ".ci", dirs_exist_ok=True)
        script, events = checkout / ".ci" / "run", checkout / "events"
        text = script.read_text(encoding="utf-8")
        assert text.count(DISPATCH) == 1
        # As root, the script would use the machine's real CI user and its copy of the checkout.
        script.write_text(text.replace(DISPATCH, STUBS + DISPATCH).replace("EUID", "1000"), encoding="utf-8")
        set_head(checkout, variables.pop("commit", "0000002a"))
        events.write_text("")
        result = run("setsid", "--wait", "bash", "-c", f'cd "$0" && {command}', checkout, **variables)
        self.code, self.errors = result.returncode, result.stderr
        self.summary, _, repeats = result.stdout.partition("=== summary")[2].partition("To repeat what failed:\n")
        self.repeats = [line.strip() for line in repeats.splitlines()]
        self.failed = set(re.findall(r"^(\w+) .* FAILED: ", self.summary, re.MULTILINE))
        lines = [line.split() for line in events.read_text().splitlines()]
        self.events = [" ".join(words[:2]) for words in lines]
        self.started = [words[1] for words in lines if words[0] == "start"]
        self.samples = {words[1]: words[2] for words in lines if len(words) == 3}


def failing(*steps: str) -> dict[str, str]:
    return {f"on_{step}": "false" for step in steps}


def test_the_quick_stages_end_before_anything_else_is_installed_or_tested(tmp_path: Path) -> None:
    full = Run(tmp_path)
    assert (full.code, full.failed, full.repeats) == (0, set(), [])
    assert sorted(step for step in full.started if step in QUICK | LONG) == sorted(QUICK | LONG)
    place = full.events.index
    assert place("end environment") < min(place(f"start {stage}") for stage in QUICK)
    later = {"interpreters", "extras", *LONG} - {"model"}  # the model needs no environment, and yields the CPU
    assert max(place(f"end {stage}") for stage in QUICK) < min(place(f"start {step}") for step in later)


def test_failures_of_quick_stages_end_the_run_once_the_programs_are_installed(tmp_path: Path) -> None:
    outlast = "until [[ -s build/ci/check.result ]]; do sleep 0.1; done; sleep 1"
    full = Run(tmp_path, on_programs=outlast, **failing("cost", "check"))
    assert (full.code, full.failed, full.repeats) == (1, {"cost", "check"}, [".ci/run check cost"])
    assert LONG & set(full.started) <= {"model"}
    assert {"end docs", "end programs"} <= set(full.events)


def test_the_run_goes_on_after_long_stages_fail_and_its_commands_repeat_them(tmp_path: Path) -> None:
    stages = {"model", "test", "slow", "pythons", "deep", "simulation", "mutants"}
    full = Run(tmp_path, PYTHONS="3.15 3.16", **failing(*stages))
    assert (full.code, full.failed, LONG - set(full.started)) == (1, stages, set())
    assert full.repeats == [
        ".ci/run model test slow",
        "LESSOR_TEST_PARTS=24 LESSOR_TEST_PART=19 PYTHONS='3.15 3.16' .ci/run pythons",
        "LESSOR_TEST_PARTS=8 LESSOR_TEST_PART=3 .ci/run deep simulation",
        "LESSOR_MUTANTS_EVERY=16 LESSOR_TEST_PART=11 .ci/run mutants",
    ]
    again = Run(tmp_path, "; ".join(full.repeats), commit="00000000", **failing(*stages))
    assert set(again.started) == {"packages", *stages}
    assert again.samples == {stage: sample for stage, sample in full.samples.items() if stage in stages}
    assert again.samples == {"pythons": "19/24", "deep": "3/8", "simulation": "3/8", "mutants": "11/16"}


def test_a_failed_preparation_costs_only_the_stage_that_needs_it(tmp_path: Path) -> None:
    full = Run(tmp_path, LESSOR_TEST_PARTS="1", **failing("wine", "extras"))
    assert (full.code, full.failed, LONG - set(full.started)) == (1, {"wine", "extras"}, {"windows", "lowest"})
    assert re.search(r"^windows +not run, because wine failed$", full.summary, re.MULTILINE)
    assert full.repeats == [".ci/run windows lowest"]
    assert Run(tmp_path, full.repeats[0]).code == 0  # although the failed results are still there


@pytest.mark.parametrize(
    ("command", "step"),
    [(".ci/run", "packages"), (".ci/run", "environment"), (".ci/run", "programs"), (".ci/run slow deep", "packages")],
)
def test_the_run_ends_without_what_all_tests_need(tmp_path: Path, command: str, step: str) -> None:
    broken = Run(tmp_path, command, **failing(step))
    assert (broken.code, broken.failed, broken.repeats) == (1, {step}, [command])
    assert LONG & set(broken.started) <= {"model"}


def test_named_stages_all_run_in_the_given_order(tmp_path: Path) -> None:
    named = Run(tmp_path, ".ci/run deep check deep demo", **failing("deep", "check"))
    assert (named.code, named.started) == (1, ["packages", "deep", "check", "demo"])
    assert (named.samples, named.repeats) == ({}, [".ci/run check deep"])


def test_the_run_goes_on_after_a_stage_times_out_or_is_killed(tmp_path: Path) -> None:
    named = Run(tmp_path, ".ci/run slow deep demo", hasty="slow", on_slow="sleep 600", on_deep="kill -KILL 0")
    assert (named.code, named.failed, named.repeats) == (1, {"slow", "deep"}, [".ci/run slow deep"])
    assert ("FAILED: timed out" in named.summary, named.events[-1]) == (True, "end demo")


@pytest.mark.parametrize(
    ("variables", "sample"),
    [
        ({"commit": "00000000"}, "1/16"),
        ({"commit": "0000000f"}, "16/16"),
        ({"LESSOR_MUTANTS_EVERY": "8"}, "3/8"),
        ({"LESSOR_TEST_PARTS": "4"}, "11/16"),
        ({"LESSOR_TEST_PART": "12"}, "12/16"),
        ({"LESSOR_MUTANTS_EVERY": "1"}, "/1"),
    ],
)
def test_the_commit_or_a_setting_selects_the_mutants(tmp_path: Path, variables: dict[str, str], sample: str) -> None:
    assert Run(tmp_path, ".ci/run mutants", **variables).samples == {"mutants": sample}


def test_an_impossible_sample_of_mutants_is_refused_before_any_step(tmp_path: Path) -> None:
    refused = Run(tmp_path, LESSOR_MUTANTS_EVERY="0")
    assert (refused.code, refused.started, "LESSOR_MUTANTS_EVERY must" in refused.errors) == (2, [], True)


def test_stages_run_the_selected_python_when_the_default_one_is_older(tmp_path: Path) -> None:
    programs = tmp_path / "programs"
    programs.mkdir()
    (programs / "python3.15").symlink_to(sys.executable)
    for name in ("python", "python3"):
        (programs / name).symlink_to("/bin/false")
    check = "python -V >versions; python3 -V >>versions"
    named = Run(tmp_path, f"PATH={programs}:$PATH .ci/run check", on_packages="select_python", on_check=check)
    assert (named.code, (tmp_path / "versions").read_text()) == (0, f"Python {platform.python_version()}\n" * 2)


def test_the_run_ends_with_advice_if_it_cannot_get_python(tmp_path: Path) -> None:
    programs = tmp_path / "programs"
    programs.mkdir()
    for name in ("python3.15", "micromamba"):
        (programs / name).symlink_to("/bin/false")
    broken = Run(tmp_path, f"PATH={programs}:$PATH .ci/run check", on_packages="select_python")
    assert (broken.code, broken.started) == (1, ["packages"])
    assert "lessor needs Python 3.15" in (tmp_path / "build/ci/packages.log").read_text()
