"""`make bench --baseline` runs today's load generator on an earlier lessor, whose modules may be anywhere."""

from pathlib import Path
from unittest.mock import Mock

from bench.compare.measure import Load, run_client

from ..support.project import ROOT

PUBLIC_API_ONLY = """
from pathlib import Path
from unittest.mock import MagicMock
connect, LessorError = MagicMock(), Exception
Path(__file__).with_name("imported").touch()
"""


def test_the_load_generator_needs_only_the_public_api_of_a_baseline(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(ROOT)
    (tmp_path / "lessor.py").write_text(PUBLIC_API_ONLY)
    server = Mock(client="lessor", endpoints=["unused"], client_environment={"PYTHONPATH": str(tmp_path)})
    with run_client(server, Load("own", 1)):
        assert (tmp_path / "imported").exists()
