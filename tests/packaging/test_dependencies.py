"""The base dependencies work on every supported platform, or the install guide says what else is needed."""

from packaging.requirements import Requirement

from ..support.project import PYPROJECT, ROOT

ALLOWED = {each.name: each.specifier for each in map(Requirement, PYPROJECT["project"]["dependencies"])}


def test_no_allowed_pyzmq_aborts_on_windows():
    assert list(ALLOWED["pyzmq"].filter(["26.0.3", "26.1.1", "27.0.0"])) == ["27.0.0"]


def test_an_intel_mac_gets_a_wheel_of_cbor2_or_advice():
    guide = (ROOT / "docs/start/install.md").read_text(encoding="utf-8")
    assert "5.9.0" in ALLOWED["cbor2"] or "On an Intel Mac, install Rust" in guide
