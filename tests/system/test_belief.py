"""No two clients count the same lease as held (P3, P8), even if processes are killed, paused, cut off or forked.

A client process checks its lease all the time, with every method there is, and records the responses with their times.
All processes share one clock. A second process waits for the same name. At the end the records are compared.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, Self

import pytest

import lessor
from lessor.testing.local_cluster import LocalCluster
from lessor.testing.network import CLIENTS, Direction, Network

from ..support.clusters import running_cluster
from ..support.processes import process_state
from ..support.waiting import until
from . import lease_poller
from .lease_poller import QUERIES, Probe, now_ns, read_probes, spans

pytestmark = pytest.mark.deep

TTL: Final = 2.5
LATE: Final = 20.0
"""How late the next grant can come after the ttl of a killed client, still long before the end of its session. An idle
machine needs less than a hundredth of this."""

LONG_TTL: Final = 60
"""The ttl of undisturbed clients, so that they hold their lease even if the machine stalls."""

APIS: Final = ("thread", "asyncio", "keeper", "forked")

TRANSLATION: Final = """
import os
from lessor.transport import sockets

go, proxies = sockets.Dealer.connect_endpoint, dict(pair.split("=") for pair in os.environ["PROXIES"].split())
sockets.Dealer.connect_endpoint = lambda dealer, endpoint: go(dealer, proxies[endpoint])
"""
"""Makes every Python process, including helper processes, connect to the nodes through the proxy network."""


class LeasePoller:
    """A process that holds a lease or waits for it, and its records."""

    def __init__(self, api: str, endpoints: str, name: str, ttl: float, files: Path, **environment: str) -> None:
        """Start the process."""
        self._files = files
        self._records = Path(f"{files}.records")
        command = [sys.executable, lease_poller.__file__, api, endpoints, name, str(ttl), str(self._records)]
        with Path(f"{files}.output").open("wb") as output, Path(f"{files}.log").open("wb") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=log, env=os.environ | environment
            )
        self.pids = [self._process.pid]

    def __enter__(self) -> Self:
        """Return the object itself."""
        return self

    def __exit__(self, *_: object) -> None:
        """Kill its processes."""
        self._send(signal.SIGKILL, {*self.pids, self._process.pid})
        self._process.communicate()

    @property
    def records(self) -> list[Probe]:
        """All records of the process."""
        return read_probes(self._records)

    @property
    def child_records(self) -> list[Probe]:
        """All records of its forked child."""
        return read_probes(Path(f"{self._records}.child"))

    def has_printed(self, what: str, times: int = 1) -> bool:
        """Return whether it has printed `times` lines that start with this keyword."""
        return len(re.findall(f"^{what}.*\n", Path(f"{self._files}.output").read_text("utf-8"), re.MULTILINE)) >= times

    def line(self, what: str, *, which: int = 0) -> list[str]:
        """Wait for a line that starts with this keyword, and return the other fields of the line."""

        def found() -> list[list[str]]:
            assert self._process.poll() in (None, 0, -signal.SIGKILL), Path(f"{self._files}.log").read_text("utf-8")
            lines = Path(f"{self._files}.output").read_text("utf-8").splitlines(keepends=True)
            matching = [line.split() for line in lines if line.startswith(what) and line.endswith("\n")]
            return matching[which : which + 1]

        return until(found, f"the process prints {what!r}")[0][1:]

    def wait_until_held(self, *, which: int = 0) -> tuple[int, int]:
        """Wait until it holds the lease; return since when, and the token."""
        since, token, *pids = map(int, self.line("held", which=which))
        self.pids = pids
        return since, token

    def latest_deadline(self) -> int:
        """Return the latest deadline that the client has reported."""
        return max(check.until for check in self.records)

    def wait_for_checks(self, records: Callable[[], list[Probe]] | None = None) -> None:
        """Wait until it has checked its lease with every method, at least 20 times from now on."""
        now = now_ns()
        read = records or (lambda: self.records)

        def enough() -> bool:
            kinds = [each.kind for each in read() if each.before > now]
            return all(kinds.count(kind) >= 20 for kind in range(len(QUERIES)))

        until(enough, "it checks its lease")

    def pause(self) -> None:
        """Stop the process and its helpers."""
        self._send(signal.SIGSTOP, self.pids)
        for pid in self.pids:
            until(lambda pid=pid: process_state(pid) in "TZX", "it has stopped")  # type: ignore[misc]

    def resume(self) -> int:
        """Continue the process, and return the time just before that."""
        now = now_ns()
        self._send(signal.SIGCONT, self.pids)
        return now

    def _send(self, number: signal.Signals, pids: Iterable[int]) -> None:
        """Send a signal to those processes that still run. A helper ends with its lease, which may be lost early."""
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def end(self) -> None:
        """End the process in order."""
        self._process.communicate(timeout=60)


class Stage:
    """A cluster, and two clients. The first one connects through a network that can be cut."""

    def __init__(self, cluster: LocalCluster, network: Network, files: Path) -> None:
        """Connect the first client."""
        self.cluster = cluster
        self.network = network
        self.name = files.name
        self._files = files
        self._stack = ExitStack()
        proxies = [f"{cluster.endpoint_of[node]}={network.endpoint(CLIENTS, node)}" for node in cluster.nodes]
        (files / "sitecustomize.py").write_text(TRANSLATION)
        path = os.pathsep.join(filter(None, (str(files), os.environ.get("PYTHONPATH"))))
        self._through_proxies = {"PYTHONPATH": path, "PROXIES": " ".join(proxies)}
        self.connect()
        self.network.heal()

    def first(self, api: str) -> LeasePoller:
        """Start the client that the test disturbs, and wait until it holds the lease and checks it."""
        files, environment = self._files / "one", self._through_proxies
        first = self._start(LeasePoller(api, self.cluster.endpoints, self.name, TTL, files, **environment))
        first.wait_until_held()
        first.wait_for_checks()
        return first

    def second(self) -> LeasePoller:
        """Start the undisturbed client, and wait until it waits for the lease."""
        files = self._files / "two"
        second = self._start(LeasePoller("thread", self.cluster.endpoints, self.name, LONG_TTL, files))
        self.wait_for_queue(second)
        return second

    def wait_for_queue(self, process: LeasePoller, *, holds: int = 1) -> None:
        """Wait until a client waits for the lease. After a stall of the machine it can hold the lease already.

        Args:
            process: the process of that client.
            holds: how often the process has printed `held` in that case.
        """
        with lessor.connect(self.cluster.endpoints) as client:

            def waits_or_holds() -> bool:
                waits = any(view.waiting for view in client.describe(self.name))
                return waits or process.has_printed("held", holds)

            until(waits_or_holds, "a client waits")

    def _start(self, process: LeasePoller) -> LeasePoller:
        return self._stack.enter_context(process)

    @property
    def up(self) -> list[Direction]:
        """The directions from the first client to the nodes."""
        return [(CLIENTS, node) for node in self.cluster.nodes]

    @property
    def down(self) -> list[Direction]:
        """The directions from the nodes to the first client."""
        return [(node, CLIENTS) for node in self.cluster.nodes]

    def break_connections(self) -> None:
        """Close every connection, and refuse new ones."""
        for node in self.cluster.nodes:
            self.network.down(node)

    def connect(self) -> None:
        """Accept connections."""
        for node, endpoint in self.cluster.endpoint_of.items():
            self.network.up(node, int(endpoint.rsplit(":", maxsplit=1)[1]))

    def close(self) -> None:
        """End the client processes."""
        self._stack.close()


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    """Three nodes for all tests of this file, because no test disturbs a node."""
    with running_cluster() as nodes:
        yield nodes


@pytest.fixture(scope="module")
def network(cluster: LocalCluster) -> Iterator[Network]:
    """The network of the first client."""
    network = Network(cluster.nodes)
    yield network
    network.close()


@pytest.fixture
def stage(cluster: LocalCluster, network: Network, tmp_path: Path) -> Iterator[Stage]:
    """A stage for one test, with its own name for the lease."""
    made = Stage(cluster, network, tmp_path)
    yield made
    made.close()
    shutil.rmtree(tmp_path)  # the records are large


def overlaps(*records: list[Probe]) -> list[tuple[tuple[int, int, int], tuple[int, int, int]]]:
    """Return the pairs of overlapping times in which different processes counted the lease as held."""
    held = [(number, span) for number, one in enumerate(records) for span in spans(one)]
    return [
        (one, two)
        for mine, one in held
        for yours, two in held
        if mine < yours and one[0] <= two[1] and two[0] <= one[1]
    ]


def check_one_after_the_other(first: list[Probe], second: list[Probe], *, alive: bool = True) -> None:
    """Check that both held the lease, the second one after the first one.

    If the first client is `alive`, it must have checked its lease with every method while the second one held it.
    """
    (first_span,), (second_span,) = list(spans(first)), list(spans(second))
    assert first_span[2] < second_span[2], "the second token is larger"
    meanwhile = [check for check in first if second_span[0] <= check.before <= second_span[1]]
    assert overlaps(first, second) == []
    assert [check for check in meanwhile if check.held] == []
    assert not alive or {check.kind for check in meanwhile} == set(range(len(QUERIES))), "it checked its lease"


@pytest.mark.parametrize("api", APIS)
def test_the_lease_of_a_killed_client_is_granted_after_its_deadline(stage: Stage, api: str) -> None:
    """P3, P4: not before the killed client would have counted it as lost."""
    first = stage.first(api)
    second = stage.second()
    os.kill(first.pids[0], signal.SIGKILL)
    killed = now_ns()
    granted, _ = second.wait_until_held()
    second.wait_for_checks()
    second.end()
    check_one_after_the_other(first.records, second.records, alive=False)
    # Alive, it would have counted the lease as held until its deadline, unless the machine stalled before.
    assert first.latest_deadline() <= granted <= killed + (TTL + LATE) * 1e9


@pytest.mark.parametrize("api", APIS)
def test_a_client_that_was_stopped_past_its_ttl_notices_the_loss_at_once(stage: Stage, api: str) -> None:
    """P8: it is stopped until the next client holds the lease."""
    first = stage.first(api)
    second = stage.second()
    first.pause()
    second.wait_until_held()
    second.wait_for_checks()
    resumed = first.resume()
    first.wait_for_checks()
    second.wait_for_checks()
    first.end()
    second.end()
    assert [check for check in first.records if check.before >= resumed and check.held] == []
    assert {check.kind for check in first.records if check.before >= resumed} == set(range(len(QUERIES)))
    check_one_after_the_other(first.records, second.records)
    assert first.line("lost"), "and its `with` raises LeaseLost"
    second.line("released")


def cut_both_ways(stage: Stage, _: LeasePoller) -> None:
    """Block both directions, without closing connections."""
    stage.network.block(stage.up + stage.down)


def drop_responses(stage: Stage, _: LeasePoller) -> None:
    """Let requests arrive, but no responses. So the service accepts renewals that the client does not know of."""
    stage.network.block(stage.down)


def lose_requests(stage: Stage, _: LeasePoller) -> None:
    """Let responses and notifications arrive, but no requests."""
    stage.network.block(stage.up)


def reset(stage: Stage, _: LeasePoller) -> None:
    """Close every connection."""
    stage.break_connections()


def delay_response(stage: Stage, first: LeasePoller) -> None:
    """Delay the response to a renewal, and block everything else. The new deadline must count from the request."""
    with lessor.connect(stage.cluster.endpoints) as client:

        def held() -> lessor.LeaseView | None:
            """Return the lease, None if it has ended, as after a long stall of the machine."""
            holder = client.describe(stage.name)[0]
            return holder if holder.token == token else None

        _, token = first.wait_until_held()
        stage.network.block(stage.down)
        before = client.describe(stage.name)[0].expire_time_unsafe()
        until(
            lambda: (lease := held()) is None or lease.expire_time_unsafe() > before + TTL * 100,
            "a renewal arrives",
        )
        until(lambda: (lease := held()) is None or lease.expires_in < 0.7 * TTL, "its response is late")
    known = first.latest_deadline()
    stage.network.block(stage.up)
    stage.network.heal(stage.down)
    until(lambda: first.latest_deadline() > known or not first.records[-1].held, "the response arrives")
    stage.network.block(stage.down)


@pytest.mark.parametrize("cut", [cut_both_ways, drop_responses, lose_requests, reset, delay_response])
@pytest.mark.parametrize("api", APIS)
def test_a_client_without_network_notices_the_loss_before_the_next_grant(
    stage: Stage, api: str, cut: Callable[[Stage, LeasePoller], None]
) -> None:
    """P3, P8: and when the network works again, it does not disturb the new holder."""
    first = stage.first(api)
    second = stage.second()
    cut(stage, first)
    second.wait_until_held()
    first.wait_for_checks()
    stage.network.heal()
    stage.connect()
    first.wait_for_checks()
    second.wait_for_checks()
    first.end()
    second.end()
    check_one_after_the_other(first.records, second.records)
    assert first.line("lost"), "and its `with` raises LeaseLost"
    second.line("released")


def test_parent_and_forked_child_never_hold_the_lease_of_the_other(stage: Stage) -> None:
    """P3: the child inherits the lease object. Then it waits for the lease itself, while its parent is stopped."""
    parent = stage.first("forks")
    stage.wait_for_queue(parent, holds=2)
    inherited = parent.child_records
    parent.pause()
    parent.line("held", which=1)
    parent.wait_for_checks(lambda: parent.child_records)
    resumed = parent.resume()
    parent.wait_for_checks()
    parent.wait_for_checks(lambda: parent.child_records)
    parent.end()
    assert inherited
    assert [check for check in inherited if check.held] == []
    assert [check for check in parent.records if check.before >= resumed and check.held] == []
    check_one_after_the_other(parent.records, parent.child_records)
