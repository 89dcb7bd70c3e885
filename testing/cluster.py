"""A cluster for tests: production nodes, real sockets and files, and a method for each fault."""

import shutil
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Final, Self, TypeVar, Unpack

from ..actors.node import NodeConfig
from ..client.shared.client import Options
from ..client.shared.lease import BaseLease
from ..client.status import ClusterStatus, ask_status
from ..client.sync.client import Client, connect
from ..client.views import LeaseView
from ..core import limits
from ..core.ballot import quorum
from ..core.errors import BadRequest
from ..core.wire.requests import StatusAnswer
from ..transport.ports import AddressInUse, free_base_port
from ..transport.security.keys import make_keys
from .network import CLIENTS, HOST, Network
from .nodes import ClusterFailed, Member, ProcessNode, ThreadNode
from .operator import end_session

__all__ = ["Cluster", "ClusterFailed"]

TRIES: Final = 20
POLL_S: Final = 0.05
"""How often to ask all nodes for their status. Each round costs some milliseconds of CPU."""

ASK_TIMEOUT_S: Final = 1.0
TIMEOUT_S: Final = 60.0

T = TypeVar("T")


class Cluster:
    """A running cluster with the nodes 1 to `nodes`. After `with`, no thread, socket, process or file is left.

    Call its methods from one thread at a time. Its clients can be shared between threads.
    """

    def __init__(self, nodes: int = 3, *, processes: bool = False, secure: bool = False) -> None:
        """Start the nodes, and wait for a leader.

        Args:
            nodes: the number of nodes.
            processes: run each node in its own process, so that `kill` and `pause` send real signals. Starts slower.
            secure: encrypt all connections, and accept only clients with the key in the file `key`.

        Raises:
            BadRequest: the number of nodes is out of bounds.
            ClusterFailed: a node did not start, or no leader was elected.
        """
        if not 1 <= nodes <= limits.NODES_MAX:
            raise BadRequest(f"nodes must be between 1 and {limits.NODES_MAX}, got {nodes}")
        self.nodes = list(range(1, nodes + 1))
        self._kind: type[ThreadNode | ProcessNode] = ProcessNode if processes else ThreadNode
        self._members: dict[int, Member] = {}
        self._paused: set[int] = set()
        self._clients: list[Client] = []
        self._network = Network(self.nodes)
        self._directory = Path(tempfile.mkdtemp(prefix="lessor-testing-"))
        self._keys = self._directory / "keys" if secure else None
        self.key = ""
        """The file with the key of its clients, as `lessor.connect` takes it. "": the cluster uses no keys."""
        try:
            if self._keys is not None:
                self.key = str(make_keys(self._keys, self.nodes))
            self._start_nodes(*self.nodes)
            self.wait_for_leader()
        except BaseException:
            self.close()
            raise

    # --- clients and status ------------------------------------------------------------------------------------------

    @property
    def endpoints(self) -> str:
        """The endpoints for `lessor.connect`. They stay the same after restarts."""
        return ",".join(self.endpoint_of(node) for node in self.nodes)

    def endpoint_of(self, node: int) -> str:
        """Return the endpoint at which clients reach a node."""
        return self._network.endpoint(CLIENTS, node)

    def client(self, namespace: str = "default", **options: Unpack[Options]) -> Client:
        """Return a client, with the options of `lessor.connect`. It is closed with the cluster, if not before."""
        options.setdefault("key", self.key)  # whatever LESSOR_KEY says
        client = connect(self.endpoints, namespace, **options)
        self._clients.append(client)
        return client

    @property
    def running(self) -> list[int]:
        """The nodes that run, including paused ones."""
        return sorted(self._members)

    @property
    def leader(self) -> int:
        """The node that leads now and that a majority follows; 0 if there is none."""
        answers = self.status().answers
        for answer in answers:
            if answer.role == "leader" and self._followers(answer, answers) >= quorum(len(self.nodes)):
                return answer.node
        return 0

    def status(self) -> ClusterStatus:
        """Return the status of every node that runs and is not paused. Partitions do not affect this."""
        asked = [node for node in self.running if node not in self._paused]
        return ask_status([f"tcp://{HOST}:{self._members[node].base}" for node in asked], ASK_TIMEOUT_S, key=self.key)

    def wait_for_leader(self, timeout: float = TIMEOUT_S, *, other_than: int = 0) -> int:
        """Wait for a leader that a majority follows, and return its number.

        Raises:
            ClusterFailed: there was no leader in time, or a node ended by itself.
        """

        def new_leader() -> int:
            leader = self.leader
            return leader if leader != other_than else 0

        return self._wait_for(new_leader, "a leader that a majority follows", timeout)

    # --- faults ------------------------------------------------------------------------------------------------------

    def kill(self, node: int) -> None:
        """End a node like SIGKILL: its connections break, and everything that it has not committed is lost."""
        member = self._running_member(node)
        self._network.down(node)
        member.kill()
        self._forget(node)

    def kill_leader(self) -> int:
        """Kill the leader, and return its number. If there is none, wait for one first."""
        leader = self.wait_for_leader()
        self.kill(leader)
        return leader

    def restart(self, node: int) -> None:
        """Start a node with its old data. If it still runs, it is stopped in order first, as for an upgrade."""
        if node in self._members:
            member = self._members[node]
            self.resume(node)
            member.stop()
            self._network.down(node)
            self._forget(node)
        self._start_nodes(self._checked(node))

    def pause(self, node: int) -> None:
        """Suspend a node like SIGSTOP, or like an overloaded machine. Its connections stay open."""
        member = self._running_member(node)
        self._network.pause(node)
        self._paused.add(node)
        member.pause()

    def resume(self, node: int) -> None:
        """Continue a paused node. Messages that were sent to it meanwhile arrive now."""
        member = self._running_member(node)
        member.resume()
        self._network.resume(node)
        self._paused.discard(node)

    def partition(
        self, *nodes: int, peers: bool = True, clients: bool = True, hears: bool = False, heard: bool = False
    ) -> None:
        """Cut these nodes off, until `heal`. As with lost packets, no connection is closed, but nothing arrives.

        The nodes still reach each other. Several partitions add up.

        Args:
            nodes: the nodes on one side of the partition.
            peers: cut them off from the other nodes.
            clients: cut them off from the clients.
            hears: messages of the others still reach them, so that only one direction is cut.
            heard: their messages still reach the others.
        """
        if not nodes or not (peers or clients) or (hears and heard):
            raise ValueError("this partition would cut nothing")
        inside = {self._checked(node) for node in nodes}
        outside = [node for node in self.nodes if peers and node not in inside] + [CLIENTS] * clients
        directions = [(other, node) for node in inside for other in outside if not hears]
        directions += [(node, other) for node in inside for other in outside if not heard]
        self._network.block(directions)

    def heal(self) -> None:
        """End every partition. Messages that were held back arrive now, on connections that are still open."""
        self._network.heal()

    def expire(self, session: BaseLease | LeaseView | int) -> int:
        """End a session now, with everything that it holds and waits for, and return its number.

        First its leases are released by their tokens, and its client is informed. Then the session is closed. Other
        clients are granted the leases at once. For a real expiry, use `partition` to cut all nodes off from the
        clients, for longer than the session's timeout and the ttl of its leases.

        Args:
            session: the number of the session, or one of its leases.

        Raises:
            ValueError: the lease belongs to no session, because it is detached or has ended.
            Unavailable: there is no leader that clients can reach.
        """
        with connect(self.endpoints, request_timeout=TIMEOUT_S, description="lessor.testing", key=self.key) as client:
            views = client.leases(all_namespaces=True)
            if not isinstance(session, int):
                token = session.token
                session = next((view.session for view in views if view.token == token and not view.detached), 0)
            if not session:
                raise ValueError("this lease belongs to no session: it is detached, or has ended")
            for view in views:
                if view.session == session and not view.waiting and not view.detached:
                    client.release(view.token)
        self._wait_for(lambda: self._end_session(session), f"the end of session {session}", TIMEOUT_S)
        return session

    # --- closing -----------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """End all clients and nodes, and remove their data. Can be called twice."""
        with ExitStack() as steps:  # runs the steps in reverse order, each of them even if another one fails
            steps.callback(shutil.rmtree, self._directory, ignore_errors=True)
            steps.callback(self._network.close)
            for node in self.running:
                steps.callback(self._members[node].kill)
            steps.callback(self._close_clients)
        self._members.clear()

    def __enter__(self) -> Self:
        """Return the cluster itself."""
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close the cluster.

        Raises:
            ClusterFailed: a node ended by itself.
        """
        failures = self._failures()
        self.close()
        if failures and error is None:
            raise ClusterFailed(failures)

    # --- starting nodes ----------------------------------------------------------------------------------------------

    def _start_nodes(self, *nodes: int) -> None:
        for node in nodes:  # first create all of them, because processes start slowly
            self._prepare(node)
        for node in nodes:
            self._start(node)

    def _prepare(self, node: int) -> None:
        """Create a node. It listens at its own ports, and the others reach it through the proxy."""
        endpoints = {each: self.endpoint_of(each) for each in self.nodes}
        peers = {each: self._network.endpoint(node if each != node else CLIENTS, each) for each in self.nodes}
        for attempt in range(TRIES):
            config = NodeConfig(
                node,
                endpoints,
                self._directory / f"node{node}",
                bind=HOST,
                bind_port=free_base_port(HOST),
                peers=peers,
                keys=self._keys,
            )
            try:
                self._members[node] = member = self._kind(config)
            except AddressInUse:  # another process took the port meanwhile
                if attempt == TRIES - 1:
                    raise
            else:
                self._network.up(node, member.base)
                return

    def _start(self, node: int) -> None:
        for attempt in range(TRIES):
            try:
                self._members[node].start()
            except AddressInUse:  # a node in a process reports it only here
                if attempt == TRIES - 1:
                    raise
                self._prepare(node)
            else:
                return

    # --- helpers -----------------------------------------------------------------------------------------------------

    def _forget(self, node: int) -> None:
        del self._members[node]
        self._paused.discard(node)
        self._network.resume(node)

    def _checked(self, node: int) -> int:
        if node not in self.nodes:
            raise ValueError(f"node must be one of {self.nodes}, got {node}")
        return node

    def _running_member(self, node: int) -> Member:
        if self._checked(node) not in self._members:
            raise ValueError(f"node {node} does not run")
        return self._members[node]

    def _followers(self, leader: StatusAnswer, answers: list[StatusAnswer]) -> int:
        """Return how many nodes follow a leader and are not cut off from it, including itself."""
        passes = self._network.passes
        return sum(
            (other.leader, other.ballot) == (leader.node, leader.ballot)
            and passes(leader.node, other.node)
            and passes(other.node, leader.node)
            for other in answers
        )

    def _end_session(self, session: int) -> bool:
        leader = self.leader
        return bool(leader) and end_session(
            f"tcp://{HOST}:{self._members[leader].base}", session, ASK_TIMEOUT_S, self.key
        )

    def _wait_for(self, ask: Callable[[], T], what: str, timeout: float) -> T:
        deadline = time.monotonic() + timeout
        while not (answer := ask()):
            if failures := self._failures():
                raise ClusterFailed(f"{failures} (while waiting for {what})")
            if time.monotonic() >= deadline:
                raise ClusterFailed(f"timed out after {timeout:g} s waiting for {what}; running nodes: {self.running}")
            time.sleep(POLL_S)
        return answer

    def _failures(self) -> str:
        found = {node: member.failure for node, member in self._members.items()}
        return "; ".join(f"node {node} ended: {failure}" for node, failure in found.items() if failure)

    def _close_clients(self) -> None:
        if not self._clients:
            return
        self.heal()
        for node in sorted(self._paused):
            self.resume(node)
        # In parallel: without a majority, each client waits some time before it gives up.
        closing = [threading.Thread(target=client.close, name="lessor-close") for client in self._clients]
        self._clients = []
        for thread in closing:
            thread.start()
        for thread in closing:
            thread.join()
