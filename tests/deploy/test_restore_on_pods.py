"""The manual's restore on three pods puts each part on its own volume. A shell function stands in for kubectl."""

import subprocess
import sys

import pytest

from lessor.cli.app import main
from lessor.storage.directory import DataDirectory, Identity

from ..docs.manual import example
from ..support.nodes import running_node
from ..support.project import ROOT

STAND_INS = r"""
python=$1
lessor() { "$python" -m lessor "$@"; }
kubectl() {
  case $1 in
    create) sed -n 's/.*claimName: \(.*\)}/\1/p' >claim && mkdir "$(cat claim)" ;;
    exec) shift 4 && $(echo "$@" | sed "s|/data|$(cat claim)|") ;;
  esac
}
"""


@pytest.mark.deep
def test_each_volume_gets_the_part_of_its_node(tmp_path):
    with running_node() as node:
        assert main(["backup", str(tmp_path / "monday.lessor"), "--endpoints", node.endpoints]) == 0
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    script = STAND_INS + example("--into ./parts").text
    subprocess.run(["sh", "-c", script, "sh", sys.executable], cwd=tmp_path, check=True)
    for pod in range(3):
        with DataDirectory(tmp_path / f"data-lessor-{pod}", Identity("lessor", pod + 1, (1, 2, 3))) as directory:
            assert directory.joined
    assert not (tmp_path / "parts").exists()
