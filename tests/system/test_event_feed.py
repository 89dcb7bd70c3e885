"""Subscribers on several nodes get the same events, even if nodes and the subscribers themselves are killed."""

import random
import subprocess
import sys
from pathlib import Path

import pytest

from lessor.client.sync.client import Client
from lessor.testing import Cluster

from ..support.project import ROOT
from ..support.waiting import until

pytestmark = pytest.mark.deep

SUBSCRIBER = (ROOT / "examples/read_events.py").read_text(encoding="utf-8")


class Subscriber:
    """The documented reliable subscriber, at one node. After a restart it continues after its last line."""

    def __init__(self, directory: Path, endpoint: str, since: int) -> None:
        directory.mkdir()
        self._directory = directory
        self._endpoint = endpoint
        self._since = since
        self.runs = 0
        self.start()

    def start(self) -> None:
        self.runs += 1
        command = [sys.executable, "-c", SUBSCRIBER, str(self.last), self._endpoint]
        with (self._directory / f"{self.runs:03}").open("w") as output:
            self.process = subprocess.Popen(command, stdout=output)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    @property
    def lines(self) -> list[str]:
        """All lines that it has printed, except those that were cut off by a kill."""
        runs = [path.read_text() for path in sorted(self._directory.iterdir())]
        return [line for run in runs for line in run.splitlines(keepends=True) if line.endswith("\n")]

    @property
    def last(self) -> int:
        """The revision of the last line."""
        lines = self.lines
        return int(lines[-1].split()[0]) if lines else self._since


def work(client: Client, rng: random.Random) -> None:
    for _ in range(rng.randint(1, 20)):
        client.acquire(("jobs", str(rng.randint(1, 5)))).release()


def test_subscribers_of_two_nodes_get_the_same_events_despite_kills(tmp_path: Path) -> None:
    """Each one starts at another revision."""
    rng = random.Random(11)
    with Cluster(3) as cluster, cluster.client() as client:
        work(client, rng)
        start_revisions = (0, client.revision() // 2)
        both = [
            Subscriber(tmp_path / str(node), cluster.endpoint_of(node), start_revisions[node - 1]) for node in (1, 2)
        ]
        try:
            for _ in range(5):
                killed = cluster.kill_leader()
                stopped = [each for each in both if rng.random() < 0.6]
                for each in stopped:
                    each.kill()
                work(client, rng)
                for each in stopped:
                    each.start()
                cluster.restart(killed)
                work(client, rng)
            last = client.revision()
            for each in both:
                until(lambda each=each: each.last >= last, f"it prints revision {last}")  # type: ignore[misc]
            events = client.events(None, since=0).events
            outputs = [each.lines for each in both]
        finally:
            for each in both:
                each.kill()
    assert sum(each.runs for each in both) > 4, "some were restarted"
    whole = [f"{event.revision} {event.kind} {'/'.join(event.path)}\n" for event in events]
    assert [line.split()[0] for line in outputs[0][: len(whole)]] == [
        str(number) for number in range(1, len(whole) + 1)
    ]
    assert outputs[0][: len(whole)] == whole
    assert outputs[1][: last - start_revisions[1]] == outputs[0][start_revisions[1] : last]
