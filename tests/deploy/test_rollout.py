"""rollout.sh asks the cluster before it evicts a ready pod. A stand-in for kubectl records what it does."""

import os
import subprocess
from pathlib import Path

import pytest
import yaml

from ..support.project import ROOT
from ..support.tiers import mostly_slow

KUBECTL = """#!/bin/sh
case "$*" in
  "get statefulset"*) echo locks 3 1 1 new ;;
  "get pods"*) [ -e evicted ] && STATES="new True,new True,new True"
    echo "$STATES" | tr , '\\n' | awk 'NF {print "lessor-" NR - 1, $0}' ;;
  exec*status*) [ "$2" = "$SERVING" ] ;;
  exec*) echo "$*" >queried; echo "$REFUSAL" >&2; [ -z "$REFUSAL" ] ;;
  create*) echo "$3" >evicted ;;
esac
"""
UNSAFE, OLD_RELEASE = "node 2 must keep running", "lessor member: unknown command 'can-stop'"


def roll_out(directory: Path, pods: str, refusal: str, serving: str = "") -> tuple[str, bool]:
    """Return the pod that was queried about lessor-1, and whether lessor-1 was evicted."""
    (directory / "kubectl").write_text(KUBECTL)
    (directory / "kubectl").chmod(0o755)
    variables = {"PATH": f"{directory}:{os.environ['PATH']}", "TIMEOUT": "0", "PAUSE": "0"}
    variables |= {"STATES": pods, "REFUSAL": refusal, "SERVING": serving}
    script = ROOT / "deploy/kubernetes/rollout.sh"
    result = subprocess.run(["sh", script], cwd=directory, env=variables, capture_output=True, text=True, check=False)
    queried, evicted = (
        path.read_text() if path.exists() else "" for path in map(directory.joinpath, ("queried", "evicted"))
    )
    assert (result.returncode == 0) == ("/lessor-1/" in evicted) == bool(evicted)
    assert evicted or "lessor-1 cannot be restarted" in result.stderr
    assert not queried or " -- lessor member can-stop 2 " in queried
    assert not queried or refusal != UNSAFE or refusal in result.stderr
    return queried and queried.split()[1], bool(evicted)


@pytest.mark.parametrize(
    ("refusal", "is_evicted"),
    [("", True), (UNSAFE, False), (OLD_RELEASE, True), ("a cluster of 1 needs every node", True)],
)
def test_a_ready_pod_is_evicted_only_if_the_cluster_can_do_without_it(
    tmp_path: Path, refusal: str, *, is_evicted: bool
) -> None:
    assert roll_out(tmp_path, "new True,old True,new True", refusal) == ("lessor-2", is_evicted)


@pytest.mark.parametrize(
    ("pods", "refusal", "serving", "expected"),
    mostly_slow(
        [
            pytest.param("new True,old False,old True", "", "", ("lessor-0", True), id="spare"),
            pytest.param(
                "old True,old False,new False", UNSAFE, "", ("lessor-0", False), id="it votes while catching up"
            ),
            pytest.param(
                "old True,old False,new False", OLD_RELEASE, "", ("lessor-0", False), id="on an older release"
            ),
            pytest.param("old True,old False,old True", OLD_RELEASE, "", ("lessor-2", True), id="spare, older release"),
            pytest.param("old True,old False,", "", "", ("", False), id="another pod is terminating"),
            pytest.param("old False,old False,new False", UNSAFE, "lessor-1", ("lessor-1", False), id="a broken probe"),
            pytest.param("old False,old False,new False", UNSAFE, "", ("", True), id="the cluster is down"),
        ]
    ),
)
def test_an_unready_pod_is_not_evicted_while_a_working_cluster_needs_its_vote(
    tmp_path: Path, pods: str, refusal: str, serving: str, expected: tuple[str, bool]
) -> None:
    assert roll_out(tmp_path, pods, refusal, serving) == expected


# An evicted pod is replaced at once. `sleep` only records its argument, and may let a pod fail meanwhile.
REPLACING = {
    "kubectl": """#!/bin/sh
case "$*" in
  "get statefulset"*) echo locks 3 1 1 new ;;
  "get pods"*) cat lessor-? ;;
  exec*status*) exit 1 ;;
  exec*) [ ! -e failed ] ;;
  create*) pod=$(basename "${3%/eviction}"); echo "$pod new $READY" >"$pod"; echo "$pod" >>steps ;;
esac
""",
    "sleep": """#!/bin/sh
echo "$1" >>steps
[ -z "$FAILS" ] || { touch failed; [ "$1" != 1 ]; }
""",
}


def replace_pods(directory: Path, pods: str, **variables: str) -> tuple[str, subprocess.CompletedProcess[str]]:
    """Return the evicted pods and the pauses in their order, and the script's result."""
    for name, text in REPLACING.items():
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)
    for number, state in enumerate(pods.split(",")):
        (directory / f"lessor-{number}").write_text(f"lessor-{number} {state}\n")
    (directory / "steps").touch()
    variables = {"PATH": f"{directory}:{os.environ['PATH']}", "TIMEOUT": "0", "READY": "True"} | variables
    script = ROOT / "deploy/kubernetes/rollout.sh"
    result = subprocess.run(["sh", script], cwd=directory, env=variables, capture_output=True, text=True, check=False)
    return " ".join((directory / "steps").read_text().split()), result


OUTDATED = "old True,old True,old True"


@pytest.mark.parametrize(
    ("pods", "variables", "expected"),
    mostly_slow(
        [
            pytest.param(OUTDATED, {}, "lessor-2 35 lessor-1 35 lessor-0", id="by default"),
            pytest.param(OUTDATED, {"PAUSE": "70"}, "lessor-2 70 lessor-1 70 lessor-0", id="a longer pause"),
            pytest.param(OUTDATED, {"PAUSE": "0"}, "lessor-2 lessor-1 lessor-0", id="no pause"),
            pytest.param("old True,new True,new True", {}, "35 lessor-0", id="after an interruption"),
            pytest.param(
                "old False,old False,old False", {"READY": "False"}, "lessor-2 lessor-1 lessor-0", id="an outage"
            ),
            pytest.param(OUTDATED, {"FAILS": "yes"}, "lessor-2 35 1", id="a pod fails during the pause"),
        ]
    ),
)
def test_dns_caches_expire_between_pods(tmp_path: Path, pods: str, variables: dict[str, str], expected: str) -> None:
    steps, result = replace_pods(tmp_path, pods, **variables)
    assert steps == expected
    assert result.stdout.count("DNS") == steps.count("35") + steps.count("70")


@pytest.mark.parametrize("pause", ["30s", "-1", "08"])
def test_an_invalid_pause_is_refused_before_any_eviction(tmp_path: Path, pause: str) -> None:
    steps, result = replace_pods(tmp_path, OUTDATED, PAUSE=pause)
    assert (steps, result.returncode, "PAUSE" in result.stderr) == ("", 2, True)


def test_the_disruption_budget_lets_unready_pods_go() -> None:
    _, budget, _ = yaml.safe_load_all((ROOT / "deploy/kubernetes/lessor.yaml").read_text())
    assert budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
