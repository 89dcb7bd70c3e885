"""Performs a rolling upgrade under load, and measures the longest gap between grants.

    python -m bench.upgrade [--from COMMIT] [--workers 4] [--rounds 1]

Three nodes run the code of another commit, by default the last release, extracted with `git archive`. Each in turn is
stopped gracefully and restarted on the same directory with the current code. Meanwhile workers acquire and release
leases, other leases are held throughout, and a rival tries to take them. The program fails if a confirmed lease is lost
or ends early. --rounds adds that many further rolling restarts with the current code.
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

LAST_RELEASE = "7adaef22"
"""The commit of release 0.15.0."""

HELD_LEASES = 20
"""The number of leases of each kind that are held throughout."""

ROOT = Path(__file__).resolve().parents[1]


def unpack(commit: str, into: Path) -> dict[str, str]:
    """Extract a commit into a directory, and return the environment that makes Python import it."""
    tarball = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=True).stdout
    with tarfile.open(fileobj=BytesIO(tarball)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has no filters
        archive.extractall(into)
    return {"PYTHONPATH": str(into / "src")}


@dataclass
class Load:
    """Worker threads and their observations."""

    endpoints: str
    ttl: float = 3.0
    """The ttl of the auto-renewed leases, in seconds."""
    session_timeout: float = 10.0
    pause: float = 0.0
    """How long a worker waits between leases, in seconds."""
    granted_at: list[float] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    """A message for each lease that was lost or granted twice."""
    stopping: threading.Event = field(default_factory=threading.Event)

    def client(self) -> lessor.Client:
        """Return a client with a request timeout that outlasts the upgrade."""
        return lessor.connect(self.endpoints, request_timeout=120, session_timeout=self.session_timeout)

    def run_worker(self, worker: int) -> None:
        """Acquire and release leases, checking that tokens increase."""
        last = 0
        with self.client() as client:
            while not self.stopping.wait(self.pause):
                lease = client.acquire(f"turn {worker}", ttl=60)
                self.granted_at.append(time.monotonic())
                if lease.token <= last:
                    self.violations.append(f"token {lease.token} after {last}")
                last = lease.token
                if not lease.release():
                    self.violations.append(f"the lease of token {last} had ended early")

    def run_rival(self) -> None:
        """Try to acquire leases that are already held."""
        with self.client() as client:
            while not self.stopping.is_set():
                for kind in ("detached", "renewed"):
                    if (lease := client.try_acquire(f"{kind} 0", ttl=60)) is not None:
                        self.violations.append(f"{kind} 0 is held, and was granted again as token {lease.token}")
                self.stopping.wait(0.05)

    @contextmanager
    def running(self, workers: int) -> Iterator[None]:
        """Run the workers during the block, and then check that the long-lived leases are still held."""
        with self.client() as client, self.client() as renewing:
            detached = [
                client.acquire(f"detached {n}", ttl=3600, detached=True, auto_renew=False) for n in range(HELD_LEASES)
            ]
            renewed = [renewing.acquire(f"renewed {n}", ttl=self.ttl) for n in range(HELD_LEASES)]
            session_bound = [renewing.acquire(f"of the session {n}") for n in range(HELD_LEASES)]
            threads = [threading.Thread(target=self.run_worker, args=(number,)) for number in range(workers)]
            threads.append(threading.Thread(target=self.run_rival))
            for thread in threads:
                thread.start()
            try:
                yield
            finally:
                self.stopping.set()
                for thread in threads:
                    thread.join()
            for lease in [*detached, *renewed, *session_bound]:
                if not lease.held or client.validate(lease.token) is None:
                    self.violations.append(f"{lease.name}, token {lease.token}, is no longer held")
            for lease in detached:  # closing the client releases only the others
                lease.release()

    def longest_pause(self, since: float) -> float:
        """Return the longest time without a grant, in seconds."""
        times = [since, *[at for at in self.granted_at if at >= since], time.monotonic()]
        return max(later - earlier for earlier, later in itertools.pairwise(times))


def state_versions(cluster: LocalCluster) -> list[int]:
    """Return the state version of each running node."""
    return [status.state_version for status in cluster.status().responses]


def upgrade(cluster: LocalCluster, load: Load) -> Iterator[tuple[int, bool, float]]:
    """Restart each node with the current code. Yield its ID, whether it was the leader, and the longest pause."""
    for node in cluster.nodes:
        started, was_leader = time.monotonic(), cluster.wait_for_leader() == node
        cluster.stop(node)
        cluster.start(node)
        cluster.wait_until_caught_up(node)
        yield node, was_leader, load.longest_pause(started)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--from", dest="commit", default=LAST_RELEASE)
    parser.add_argument("--workers", type=int, default=4)
    parser.add_argument("--rounds", type=int, default=0)
    options = parser.parse_args()
    with ExitStack() as stack:
        old = unpack(options.commit, Path(stack.enter_context(tempfile.TemporaryDirectory())))
        cluster = stack.enter_context(LocalCluster(3))
        cluster.start(env=old)
        cluster.wait_for_leader()
        load = Load(cluster.endpoints)
        with load.running(options.workers):
            print(f"state version {max(state_versions(cluster))} with three nodes of {options.commit}", flush=True)
            for _ in range(1 + options.rounds):
                for node, was_leader, pause in upgrade(cluster, load):
                    version = max(state_versions(cluster))
                    print(
                        f"node {node}{' (the leader)' if was_leader else ''} restarted: "
                        f"no grant for {1000 * pause:.0f} ms at most; state version {version}",
                        flush=True,
                    )
            cluster.wait_until(lambda: set(state_versions(cluster)) == {versions.LATEST}, "the newest state version")
        print(f"state version {versions.LATEST}; {len(load.granted_at)} leases granted and released")
        if load.violations:
            raise SystemExit("\n".join(load.violations[:20]))


if __name__ == "__main__":
    main()
