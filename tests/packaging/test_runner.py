"""Which stages `.ci/run` runs, and what it does when they fail. Stubs replace the stages themselves."""

import os
import platform
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ..support.project import ROOT
from ..support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="the script needs Linux")]

SCRIPT = (ROOT / ".ci" / "run").read_text(encoding="utf-8")
DEFAULT = "check docs cost model worlds test slow browser chaos".split()

DISPATCH = "if [[ ${1:-} == --stage ]]; then\n"
STUBS = r"""
stub() {
  echo "$1" >>started
  local action=on_$1
  eval "${!action:-}"
}
for function in $(compgen -A function stage_); do eval "$function() { stub ${function#stage_}; }"; done
default_stages=$(sed -E "s/^(${hasty:-none}) +[0-9]+/\1 0.05/" <<<"$default_stages")
"""

LINGER = '(flock 8; eval "$then"; sleep 600) 8>lock & wait'
"""A stage whose child runs the variable `then`, and holds a lock on the file `lock` for as long as it lives."""


class Run:
    """Runs the script in a new checkout.

    A variable `on_STAGE` has the commands of that stage, and `hasty` names a stage that times out after three seconds.
    """

    def __init__(self, checkout: Path, command: str = ".ci/run", **variables: str) -> None:
        shutil.copytree(ROOT / ".ci", checkout / ".ci", dirs_exist_ok=True)
        assert SCRIPT.count(DISPATCH) == 1
        # As root, the script would use the machine's real CI user and its copy of the checkout.
        stubbed = SCRIPT.replace(DISPATCH, STUBS + DISPATCH).replace("EUID", "1000")
        (checkout / ".ci" / "run").write_text(stubbed, encoding="utf-8")
        (checkout / "started").write_text("")
        result = subprocess.run(
            ["setsid", "--wait", "bash", "-c", command],
            cwd=checkout,
            env={"PATH": os.environ["PATH"], **variables},
            capture_output=True,
            text=True,
            check=False,
        )
        self.code, self.errors = result.returncode, result.stderr
        self.output, _, report = result.stdout.partition("=== summary")
        self.summary, _, repeat = report.partition("To repeat what failed:\n")
        self.repeat = repeat.strip()
        self.failed = re.findall(r"^(\w+) .* FAILED: ", self.summary, re.MULTILINE)
        self.started = (checkout / "started").read_text().split()


def failing(*stages: str) -> dict[str, str]:
    return {f"on_{stage}": "false; true" for stage in stages}  # any command of a stage counts, not only its last


def wait_for_lingering_child(checkout: Path) -> None:
    command = ["flock", "--nonblock", checkout / "lock", "true"]
    until(lambda: subprocess.run(command, check=False).returncode == 0, "the stage's child has ended")


def test_the_default_is_a_fixed_set_of_stages(tmp_path: Path) -> None:
    default = Run(tmp_path)
    assert (default.code, default.started, default.failed, default.repeat) == (0, ["setup", *DEFAULT], [], "")


def test_all_runs_every_stage_once(tmp_path: Path) -> None:
    everything = Run(tmp_path, ".ci/run all")
    stages = re.findall(r"^stage_(\w+)\(\)", SCRIPT, re.MULTILINE)
    assert (everything.code, sorted(everything.started)) == (0, sorted(stages))


def test_the_run_goes_on_after_failures_and_its_command_repeats_them(tmp_path: Path) -> None:
    first = Run(tmp_path, **failing("check", "slow"))
    assert (first.code, first.started, first.failed) == (1, ["setup", *DEFAULT], ["check", "slow"])
    again = Run(tmp_path, first.repeat)
    assert (again.code, again.started) == (0, ["setup", "check", "slow"])


def test_the_run_ends_if_its_setup_fails(tmp_path: Path) -> None:
    broken = Run(tmp_path, **failing("setup"))
    assert (broken.code, broken.started, broken.failed, broken.repeat) == (1, ["setup"], ["setup"], "")


def test_named_stages_all_run_in_the_given_order(tmp_path: Path) -> None:
    named = Run(tmp_path, ".ci/run deep check deep demo", **failing("deep", "check"))
    assert (named.code, named.started, named.repeat) == (1, ["setup", "deep", "check", "demo"], ".ci/run deep check")


@pytest.mark.parametrize("arguments", ["check tests", "all check", "''"])
def test_an_unknown_stage_is_refused_before_any_runs(tmp_path: Path, arguments: str) -> None:
    refused = Run(tmp_path, f".ci/run {arguments}")
    assert (refused.code, refused.started, "unknown stage" in refused.errors) == (2, [], True)


def test_the_summary_repeats_what_was_skipped_and_which_tests_failed(tmp_path: Path) -> None:
    commands = "echo details; skip 'the moon'; echo 'FAILED tests/test_a.py::test_b'; false"
    named = Run(tmp_path, ".ci/run test", on_test=commands)
    assert ("details" in named.output, "details" in named.summary) == (True, False)
    assert "    skipped the moon\n    FAILED tests/test_a.py::test_b\n" in named.summary


def test_the_run_goes_on_after_a_stage_times_out_or_is_killed(tmp_path: Path) -> None:
    named = Run(tmp_path, ".ci/run slow deep demo", hasty="slow", on_slow=LINGER, then="", on_deep="kill -KILL 0")
    assert (named.code, named.failed, named.repeat) == (1, ["slow", "deep"], ".ci/run slow deep")
    assert ("FAILED: timed out" in named.summary, named.started[-1]) == (True, "demo")
    wait_for_lingering_child(tmp_path)


def test_a_signal_stops_the_run_and_its_stage(tmp_path: Path) -> None:
    stopped = Run(tmp_path, "runner=$$ exec .ci/run slow demo", on_slow=LINGER, then="kill $runner")
    assert (stopped.code, stopped.started) == (143, ["setup", "slow"])
    assert "stopped before its end" in stopped.summary
    wait_for_lingering_child(tmp_path)


def test_stages_do_not_ignore_the_signals_that_tests_send(tmp_path: Path) -> None:
    Run(tmp_path, ".ci/run test", on_test="trap -p INT QUIT HUP >ignored")
    assert (tmp_path / "ignored").read_text() == ""


def test_stages_run_the_selected_python_when_the_default_one_is_older(tmp_path: Path) -> None:
    programs = tmp_path / "programs"
    programs.mkdir()
    (programs / "python3.15").symlink_to(sys.executable)
    for name in ("python", "python3"):
        (programs / name).symlink_to("/bin/false")
    check = "python -V >versions; python3 -V >>versions"
    named = Run(tmp_path, f"PATH={programs}:$PATH .ci/run check", on_setup="select_python", on_check=check)
    assert (named.code, (tmp_path / "versions").read_text()) == (0, f"Python {platform.python_version()}\n" * 2)


def test_the_run_ends_with_advice_if_it_cannot_get_python(tmp_path: Path) -> None:
    programs = tmp_path / "programs"
    programs.mkdir()
    for name in ("python3.15", "micromamba"):
        (programs / name).symlink_to("/bin/false")
    broken = Run(tmp_path, f"PATH={programs}:$PATH .ci/run check", on_setup="select_python")
    assert (broken.code, broken.started) == (1, ["setup"])
    assert "lessor needs Python 3.15" in (tmp_path / "build/ci/setup.log").read_text()


def test_the_lost_updates_on_postgresql_are_neither_deep_nor_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "export LESSOR_TEST_NEEDS_POSTGRESQL=1" in SCRIPT
    monkeypatch.setenv("LESSOR_TEST_NEEDS_POSTGRESQL", "1")
    program = "import pytest, tests.support.postgres as postgres; postgres.programs = lambda: None; pytest.main()"
    arguments = ["-p", "no:cacheprovider", "-x", "--tb=line", "-m", "not deep", "tests/adapters/test_lost_updates.py"]
    output = subprocess.check_output([sys.executable, "-c", program, *arguments], cwd=ROOT, text=True)
    assert "no PostgreSQL server is installed" in output
    assert "1 failed" in output
