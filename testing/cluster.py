"""A test cluster: production nodes on real sockets and files, with methods that inject faults."""

import threading
from contextlib import ExitStack, closing, suppress
from types import TracebackType
from typing import Final, Self, Unpack

from ..core.extras import explain_install, is_server_extra_missing

try:
    from ..actors.node import NodeConfig
except ModuleNotFoundError as error:
    if not is_server_extra_missing(error):
        raise
    raise ImportError(f"lessor.testing requires the server extra ({error}); {explain_install('testing')}") from error

from ..client.clock import shift_date
from ..client.durations import to_milliseconds
from ..client.ops.status import ClusterStatus
from ..client.shared.lease import BaseLease
from ..client.shared.refusals import Refusals
from ..client.shared.settings.client_config import IMPLICIT_NAMESPACE, Options
from ..client.shared.settings.location import current_settings, resolve
from ..client.sync.client import Client, connect
from ..client.sync.inspector import Inspector
from ..client.views import LeaseView
from ..core import limits
from ..core.durations import Duration, to_seconds
from ..core.errors import BadRequest
from ..core.wire.validation import check_flag
from ..platforms.fd_limits import ensure_fd_limit, estimate_node_fds
from ..platforms.posix import require_posix
from ..storage.token_floor import TokenFloor
from ..transport.ports import AddressInUse, reserve_base_port
from . import skipping
from .admin import end_session
from .launcher import HOST, STATUS_TIMEOUT_S, ClusterFailed, Launcher
from .network import BIND_ATTEMPTS, CLIENTS, Network
from .nodes import ProcessNode, ThreadNode

__all__ = ["Cluster", "ClusterFailed"]

TIMEOUT_S: Final = 60.0
POLL_INTERVAL_S: Final = 0.05
"""Each poll queries all nodes, which costs a few milliseconds of CPU."""

SKIP_MS_MAX: Final = 10 * limits.MARK_MS_MAX
"""Ten years. A longer skip is probably a timestamp that was passed as a duration."""

FDS_PER_ROUTE: Final = 19
"""The proxy's descriptors for the traffic to one node from another, or from a client."""


class Cluster:
    """A running cluster of nodes numbered 1 to `nodes`. Closing it leaves no threads, sockets, processes or files.

    Its methods are not thread-safe, but its clients can be shared between threads.

    Three nodes need about 700 open files, and five need 1,700.
    """

    _token_floor: TokenFloor | None = None

    def __init__(self, nodes: int = 3, *, processes: bool = False, secure: bool = False) -> None:
        """Start the nodes and wait for a leader. Raise this process's soft limit on open files to make room for them.

        Args:
            nodes: the number of nodes.
            processes: run each node in its own process, so that `kill` and `pause` send real signals. Slower to start.
            secure: encrypt all connections, and accept only clients that use the key file in `self.key`.

        Raises:
            BadRequest: the number of nodes is out of range, or Windows does not support these arguments.
            ClusterFailed: a node failed to start, or no leader was elected.
            LessorError: the hard limit on open files is too low.
        """
        if not 1 <= nodes <= limits.NODES_MAX:
            raise BadRequest(f"nodes must be between 1 and {limits.NODES_MAX}, got {nodes}")
        if nodes > 1 or processes:
            require_posix("a test cluster with several nodes or processes=True", "the fixture lessor_node")
        proxy_fds, node_fds = FDS_PER_ROUTE * nodes * nodes, estimate_node_fds(nodes)
        fds = max(proxy_fds, node_fds) if processes else proxy_fds + nodes * node_fds
        ensure_fd_limit(fds, f"a {nodes}-node test cluster")
        self.nodes = list(range(1, nodes + 1))
        self._use_processes = processes
        self._clients: list[Client] = []
        with ExitStack() as stack:
            self._network = stack.enter_context(closing(Network(self.nodes)))
            self._launcher: Launcher[ThreadNode | ProcessNode] = stack.enter_context(
                Launcher(nodes, secure=secure, poll_interval=POLL_INTERVAL_S, is_reachable=self._network.is_reachable)
            )
            stack.callback(self._close_clients)
            self.key = self._launcher.client_key
            """The client key file to pass to `lessor.connect`, or "" if the cluster is not secure."""
            self._start_nodes(*self.nodes)
            self.wait_for_leader()
            self._cleanup = stack.pop_all()

    # --- clients and status ------------------------------------------------------------------------------------------

    @property
    def endpoints(self) -> str:
        """The endpoints to pass to `lessor.connect`. They are stable across restarts."""
        return ",".join(self.endpoint_of(node) for node in self.nodes)

    def endpoint_of(self, node: int) -> str:
        """Return the client endpoint of a node."""
        return self._network.endpoint(CLIENTS, node)

    def client(self, namespace: str = IMPLICIT_NAMESPACE, **options: Unpack[Options]) -> Client:
        """Return a new client, which is closed with the cluster. Takes the same options as `lessor.connect`.

        The namespace defaults to that of `lessor.lock`, so that the client contends with the code under test.
        """
        if namespace is IMPLICIT_NAMESPACE:
            namespace = resolve(current_settings()).namespace or namespace
        options.setdefault("key", self.key)  # ignore LESSOR_KEY
        client = connect(self.endpoints, namespace, **options)
        self._clients.append(client)
        return client

    @property
    def running(self) -> list[int]:
        """The running nodes, including paused ones."""
        return sorted(self._launcher.handles)

    @property
    def leader(self) -> int:
        """The leader that a majority currently follows, or 0 if there is none."""
        return self._launcher.leader

    def status(self) -> ClusterStatus:
        """Return the status of every running node that is not paused, regardless of partitions."""
        return self._launcher.status()

    def wait_for_leader(self, timeout: Duration = TIMEOUT_S, *, other_than: int = 0) -> int:
        """Wait until a majority follows a leader, and return its node ID.

        Raises:
            ClusterFailed: the wait timed out, or a node exited unexpectedly.
        """
        return self._launcher.wait_for_leader(to_seconds(timeout, "timeout"), other_than=other_than)

    # --- time --------------------------------------------------------------------------------------------------------

    def advance(self, duration: Duration, *, date: bool = True) -> None:
        """Skip time for rate limits, `once` and jobs, in all namespaces. The calls that wait for those are then served.

        Leases, sessions and timeouts stay in real time. To end a lease, use `expire`.

        Args:
            duration: how much time to skip, up to ten years.
            date: also move the date by which lessor names periods and dates jobs in this process, until the cluster
                closes. Pass False if something else moves it, such as time-machine or another cluster's `advance`.

        Raises:
            BadRequest: an argument is invalid.
            ValueError: no node is running.
            Unavailable: clients cannot reach a leader. Part of the skip may have happened.
        """
        skipped_ms = to_milliseconds(duration, "duration", 0, SKIP_MS_MAX)
        check_flag("date", date)
        if not self.running:
            raise ValueError("no node is running")
        with self._connect() as client:
            # The date moves before the marks, because a call that they wake may read it. Other threads can then set
            # marks for the new date at once, so only the marks that exist before it moves are aged.
            inspector = Inspector(client)
            last_token = inspector.clear_marks(skipping.make_request(skipped_ms)).cursor
            if date:
                shift_date(skipped_ms)
                self._cleanup.callback(shift_date, -skipped_ms)
            inspector.clear_marks(skipping.make_request(skipped_ms, upto=last_token))
            Refusals.on_time_skipped()

    # --- faults ------------------------------------------------------------------------------------------------------

    def kill(self, node: int) -> None:
        """Crash a node, like SIGKILL. Its connections break and its uncommitted writes are lost."""
        self._require_running(node)
        self._network.down(node)
        self._launcher.kill(node)
        self._network.resume(node)

    def kill_leader(self) -> int:
        """Kill the leader and return its node ID. If there is no leader, wait for one first."""
        leader = self.wait_for_leader()
        self.kill(leader)
        return leader

    def restart(self, node: int) -> None:
        """Start a node with its existing data. A running node is first shut down gracefully, as in an upgrade.

        On macOS and Windows, the ports of a node that is down are freed. Other test clusters leave them alone, but if
        another program takes one, the restart fails.
        """
        self._validate_node(node)
        if node in self.running:
            self.resume(node)
            with suppress(ClusterFailed):  # a node that hangs during shutdown is killed, and can still be restarted
                self._launcher.stop(node)
            self._network.down(node)
        self._start_nodes(node)

    def pause(self, node: int) -> None:
        """Suspend a node, like SIGSTOP or an overloaded machine. Its connections stay open."""
        self._require_running(node)
        self._network.pause(node)
        self._launcher.pause(node)

    def resume(self, node: int) -> None:
        """Resume a paused node. It then receives the messages that were sent to it during the pause."""
        self._require_running(node)
        self._launcher.resume(node)
        self._network.resume(node)

    def partition(
        self, *nodes: int, peers: bool = True, clients: bool = True, hears: bool = False, heard: bool = False
    ) -> None:
        """Isolate nodes until `heal` is called. As with packet loss, connections stay open but nothing is delivered.

        The isolated nodes can still reach each other. Partitions are cumulative.

        Connections drop after three to four seconds, so a one-way partition then becomes a full one.

        Args:
            nodes: the nodes on one side of the partition.
            peers: isolate them from the other nodes.
            clients: isolate them from the clients.
            hears: make the partition one-way, so that they still receive messages.
            heard: make the partition one-way, so that they can still send messages.
        """
        if not nodes or not (peers or clients) or (hears and heard):
            raise ValueError("this partition would not block any traffic")
        for node in nodes:
            self._validate_node(node)
        outside = [node for node in self.nodes if peers and node not in nodes] + [CLIENTS] * clients
        directions = [(other, node) for node in nodes for other in outside if not hears]
        directions += [(node, other) for node in nodes for other in outside if not heard]
        self._network.block(directions)

    def heal(self) -> None:
        """Remove all partitions. Delayed messages are then delivered on any connections that are still open."""
        self._network.heal()

    def expire(self, session: BaseLease | LeaseView | int) -> int:
        """End a session immediately, along with its leases and queued claims, and return its ID.

        The leases are first released by token, which notifies the holder, and then the session is closed. Waiting
        clients are granted the leases at once. For a real expiry, use `partition` to isolate all nodes from the clients
        for longer than both the session timeout and the TTL of the leases.

        Args:
            session: a session ID, or one of the session's leases.

        Raises:
            ValueError: the lease has no session because it is detached or has ended.
            Unavailable: clients cannot reach a leader.
        """
        with self._connect() as client:
            views = client.leases(all_namespaces=True)
            if not isinstance(session, int):
                token = session.token
                session = next((view.session for view in views if view.token == token and not view.detached), 0)
            if not session:
                raise ValueError("this lease has no session; it is detached or has ended")
            for view in views:
                if view.session == session and not view.waiting and not view.detached:
                    client.release(view.token)
        self._launcher.wait_until(lambda: self._try_end_session(session), f"session {session} to end", TIMEOUT_S)
        return session

    def _connect(self) -> Client:
        return connect(self.endpoints, "default", request_timeout=TIMEOUT_S, description="lessor.testing", key=self.key)

    def _validate_node(self, node: int) -> None:
        if node not in self.nodes:
            raise ValueError(f"node must be one of {self.nodes}, got {node}")

    def _require_running(self, node: int) -> None:
        self._validate_node(node)
        if node not in self.running:
            raise ValueError(f"node {node} is not running")

    def _try_end_session(self, session: int) -> bool:
        leader = self.leader
        return bool(leader) and end_session(
            self._launcher.handles[leader].endpoint, session, STATUS_TIMEOUT_S, self.key
        )

    # --- startup and shutdown ----------------------------------------------------------------------------------------

    def close(self) -> None:
        """Close all clients, stop all nodes and remove their data. Idempotent."""
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close the cluster.

        Raises:
            ClusterFailed: a node exited unexpectedly.
        """
        failures = self._launcher.describe_failures()
        self.close()
        if failures and error is None:
            raise ClusterFailed(failures)

    def _start_nodes(self, *nodes: int) -> None:
        with ExitStack() as reservations:
            for node in nodes:  # create all of them first, so that processes start in parallel
                self._create_node(node, reservations)
            for node in nodes:
                self._start_node(node, reservations)

    def _create_node(self, node: int, reservations: ExitStack) -> None:
        """Create a node on free ports. Clients and peers reach it only through the proxy."""
        launcher = self._launcher
        endpoints = {member: self.endpoint_of(member) for member in self.nodes}
        peers = endpoints | {peer: self._network.endpoint(node, peer) for peer in self.nodes if peer != node}
        for attempt in range(1, BIND_ATTEMPTS + 1):
            port = reservations.enter_context(reserve_base_port(HOST))
            config = NodeConfig(
                node,
                endpoints,
                launcher.data_dir(node),
                bind=HOST,
                bind_port=port,
                peers=peers,
                keys=launcher.key_dir,
                token_floor=self._token_floor,
            )
            try:
                handle = ProcessNode(config, launcher.log_path(node)) if self._use_processes else ThreadNode(config)
            except AddressInUse:  # another process took the port in the meantime
                if attempt == BIND_ATTEMPTS:
                    raise
            else:
                launcher.handles[node] = handle
                self._network.up(node, port)
                return

    def _start_node(self, node: int, reservations: ExitStack) -> None:
        for attempt in range(1, BIND_ATTEMPTS + 1):
            try:
                self._launcher.handles[node].start()
            except AddressInUse:  # a child process reports this only after it has been spawned
                if attempt == BIND_ATTEMPTS:
                    raise
                self._create_node(node, reservations)
            except ClusterFailed as error:
                raise ClusterFailed(f"{error}{self._launcher.log_tail(node)}") from None
            else:
                return

    def _close_clients(self) -> None:
        if not self._clients:
            return
        self.heal()
        for node in sorted(self._launcher.paused):
            self.resume(node)
        # Close them in parallel: without a majority, each `close` blocks until it times out.
        threads = [threading.Thread(target=client.close, name="lessor-close") for client in self._clients]
        self._clients = []
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
