"""A node reports the free space of the fullest disk that it writes to."""

from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

import lessor
from lessor.actors import acceptor
from lessor.platforms.files import FreeSpace

from ..support.waiting import until


@pytest.mark.slow
def test_the_disk_of_a_linked_database_counts(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    data, other_disk = tmp_path / "data", tmp_path.resolve() / "other"
    other_disk.mkdir()
    with lessor.embedded(data) as node:
        node.wait_ready(60)
    for file in list(data.glob("journal.db*")):
        file.rename(other_disk / file.name)
    (data / "journal.db").symlink_to(other_disk / "journal.db")
    sizes = {True: FreeSpace(7, None), False: FreeSpace(2**40, 9)}
    monkeypatch.setattr(acceptor, "measure_free_space", lambda path: sizes[path == other_disk])
    with lessor.embedded(data, http_port=0) as node:
        node.wait_ready(60)

        def read_gauge() -> list[str]:
            with build_opener(ProxyHandler({})).open(f"{node.http_url}/metrics", timeout=60) as response:
                lines = response.read().decode().splitlines()
            return [line.split()[-1] for line in lines if line.startswith("lessor_disk_free_bytes")]

        assert list(map(float, until(read_gauge, "the free space to be measured"))) == [7]
