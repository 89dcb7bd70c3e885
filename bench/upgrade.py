"""Upgrades a cluster under load, one node after another, and measures how long no lease is granted.

    python bench/upgrade.py [--from COMMIT] [--workers 4] [--rounds 1]

Three nodes run the code of another commit, by default that of the first release, which `git archive` provides. Each is
stopped in order and started with the present code on the same directory. Meanwhile workers acquire and release leases,
others hold leases for as long as it takes, and rivals try to take those. The program fails if a confirmed lease is
missing or has ended early. With --rounds, the nodes are restarted that many times more, with the present code.
"""

import argparse
import itertools
import subprocess
import tarfile
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from io import BytesIO
from pathlib import Path

import lessor
from lessor.core.wire import versions
from lessor.testing.local_cluster import LocalCluster

FIRST_RELEASE = "bebcaa4"
"""The last commit of release 0.1.0."""

HOLDS = 20
"""Leases of each kind that are held all the time."""

ROOT = Path(__file__).resolve().parents[1]


def unpack(commit: str, into: Path) -> dict[str, str]:
    """Put the code of a commit into a directory, and return the environment in which Python finds it."""
    packed = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=True).stdout
    with tarfile.open(fileobj=BytesIO(packed)) as archive:
        archive.extractall(into, filter="data")
    return {"PYTHONPATH": str(into / "src")}


@dataclass
class Load:
    """Workers in threads, and what they have seen."""

    endpoints: str
    ttl: float = 3.0
    """Of leases that are renewed all the time, in seconds."""
    session_timeout: float = 10.0
    granted_at: list[float] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)
    """Each lease that was lost, or granted to two."""
    ending: threading.Event = field(default_factory=threading.Event)

    def client(self) -> lessor.Client:
        """Return a client that waits as long as it takes."""
        return lessor.connect(self.endpoints, request_timeout=120, session_timeout=self.session_timeout)

    def take(self, worker: int) -> None:
        """Acquire and release leases, whose tokens must grow."""
        last = 0
        with self.client() as client:
            while not self.ending.is_set():
                lease = client.acquire(f"turn {worker}", ttl=60)
                self.granted_at.append(time.monotonic())
                if lease.token <= last:
                    self.wrong.append(f"token {lease.token} after {last}")
                last = lease.token
                if not lease.release():
                    self.wrong.append(f"the lease of token {last} had ended early")

    def rival(self) -> None:
        """Try to take what others hold."""
        with self.client() as client:
            while not self.ending.is_set():
                for kind in ("detached", "renewed"):
                    if (lease := client.try_acquire(f"{kind} 0", ttl=60)) is not None:
                        self.wrong.append(f"{kind} 0 is held, and was granted again as token {lease.token}")
                self.ending.wait(0.05)

    @contextmanager
    def running(self, workers: int) -> Iterator[None]:
        """Run the workers during the block, and check at its end that everything held is still held."""
        with self.client() as client, self.client() as renewing:
            detached = [
                client.acquire(f"detached {n}", ttl=3600, detached=True, auto_renew=False) for n in range(HOLDS)
            ]
            renewed = [renewing.acquire(f"renewed {n}", ttl=self.ttl) for n in range(HOLDS)]
            of_session = [renewing.acquire(f"of the session {n}") for n in range(HOLDS)]
            threads = [threading.Thread(target=self.take, args=(number,)) for number in range(workers)]
            threads.append(threading.Thread(target=self.rival))
            for thread in threads:
                thread.start()
            try:
                yield
            finally:
                self.ending.set()
                for thread in threads:
                    thread.join()
            for lease in [*detached, *renewed, *of_session]:
                if not lease.held or client.validate(lease.token) is None:
                    self.wrong.append(f"{lease.name}, token {lease.token}, is not held any more")

    def longest_pause(self, since: float) -> float:
        """Return the longest time without a grant, in seconds."""
        times = [since, *[at for at in self.granted_at if at >= since], time.monotonic()]
        return max(later - earlier for earlier, later in itertools.pairwise(times))


def state_versions(cluster: LocalCluster) -> list[int]:
    """Return the version of the state on each node that runs."""
    return [answer.state_version for answer in cluster.status().answers]


def upgrade(cluster: LocalCluster, load: Load) -> Iterator[tuple[int, bool, float]]:
    """Restart each node with the present code. Yield its number, whether it led, and the longest pause."""
    for node in cluster.nodes:
        began, led = time.monotonic(), cluster.wait_for_leader() == node
        cluster.stop(node)
        cluster.start(node)
        cluster.wait_until_caught_up(node)
        yield node, led, load.longest_pause(began)


def main() -> None:
    """Upgrade a cluster, and print what was measured."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--from", dest="commit", default=FIRST_RELEASE)
    parser.add_argument("--workers", type=int, default=4)
    parser.add_argument("--rounds", type=int, default=0)
    options = parser.parse_args()
    with ExitStack() as stack:
        old = unpack(options.commit, Path(stack.enter_context(tempfile.TemporaryDirectory())))
        cluster = stack.enter_context(LocalCluster(3))
        cluster.start(environment=old)
        cluster.wait_for_leader()
        load = Load(cluster.endpoints)
        with load.running(options.workers):
            print(f"state version {max(state_versions(cluster))} with three nodes of {options.commit}", flush=True)
            for _ in range(1 + options.rounds):
                for node, led, pause in upgrade(cluster, load):
                    versions_now = max(state_versions(cluster))
                    print(
                        f"node {node}{', which led,' if led else ''} restarted: no grant for {1000 * pause:.0f} ms at "
                        f"most; state version {versions_now}",
                        flush=True,
                    )
            cluster.wait_until(lambda: set(state_versions(cluster)) == {versions.LATEST}, "the newest state version")
        print(f"state version {versions.LATEST}; {len(load.granted_at)} leases granted and released")
        if load.wrong:
            raise SystemExit("\n".join(load.wrong[:20]))


if __name__ == "__main__":
    main()
