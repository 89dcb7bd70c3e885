"""rollout.sh asks the cluster before it evicts a ready pod. A stand-in for kubectl records what it does."""

import os
import subprocess
from pathlib import Path

import pytest
import yaml

from ..support.project import ROOT

KUBECTL = """#!/bin/sh
case "$1 $2" in
  "get statefulset") echo locks 3 1 1 new ;;
  "get pods") [ -e evicted ] && state="new True" || state="old $READY"
    echo lessor-0 new True; echo lessor-1 $state; echo lessor-2 new True ;;
  exec*) echo "$*" >asked; echo "$ANSWER" >&2; [ -z "$ANSWER" ] ;;
  create*) echo "$3" >evicted ;;
esac
"""


@pytest.mark.parametrize(
    ("ready", "answer", "is_asked", "is_evicted"),
    [
        pytest.param("True", "", True, True, id="safe"),
        pytest.param("True", "node 2 must keep running", True, False, id="unsafe"),
        pytest.param("True", "lessor member: unknown command 'can-stop'", True, True, id="an older release"),
        pytest.param("False", "node 2 must keep running", False, True, id="not ready"),
    ],
)
def test_a_ready_pod_is_evicted_only_if_the_cluster_can_do_without_it(
    tmp_path: Path, ready: str, answer: str, *, is_asked: bool, is_evicted: bool
) -> None:
    (tmp_path / "kubectl").write_text(KUBECTL)
    (tmp_path / "kubectl").chmod(0o755)
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "TIMEOUT": "0", "READY": ready, "ANSWER": answer}
    script = ROOT / "deploy/kubernetes/rollout.sh"
    result = subprocess.run(["sh", script], cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert ((tmp_path / "asked").exists(), (tmp_path / "evicted").exists()) == (is_asked, is_evicted)
    assert (result.returncode == 0) == is_evicted
    assert is_evicted or answer in result.stderr
    assert not is_asked or "exec lessor-2 -- lessor member can-stop 2 " in (tmp_path / "asked").read_text()


def test_the_disruption_budget_lets_unready_pods_go() -> None:
    _, budget, _ = yaml.safe_load_all((ROOT / "deploy/kubernetes/lessor.yaml").read_text())
    assert budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
