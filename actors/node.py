"""A node: five actors with their sockets and files, started in order and stopped together."""

import errno
import hashlib
import logging
import os
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import Any, Self

import pykka
import zmq
from pykka.messages import ProxyCall

from ..core import limits
from ..core.effects import Role
from ..core.endpoints import parse
from ..core.errors import BadRequest, ForeignDatabase, InvariantBroken
from ..core.paxos.admission import Admission, NodeFacts
from ..core.paxos.rollback import JournalRolledBack
from ..core.wire.messages import HandOver
from ..storage.directory import DataDirectory, Identity
from ..storage.failures import exclusion_advice
from ..storage.postgresql_url import PostgresqlUrl
from ..transport.clock import now_ms
from ..transport.feed import FeedPublisher
from ..transport.ingress.authentication import Authentication
from ..transport.ingress.inspection import close_ports
from ..transport.packets import Sender
from ..transport.ports import AddressInUse
from ..transport.security.keys import KeyDirectory
from ..transport.sockets import Context, KeyedContext, Socket, end_context, make_context, router
from .acceptor import AcceptorShell
from .base import Shell, Supervisor
from .expiry_timer import ExpiryTimerShell
from .gateway import GatewayShell
from .headers import Headers
from .learner import LearnerShell
from .links import Links, LocalRef, NodeCounters
from .proposer import ProposerShell

log = logging.getLogger(__name__)

THREAD_AGAIN_S = 0.1
"""How often a failed node tries to start the thread that stops it."""

STOP_TIMEOUT_S = 5.0
"""How long a role may take to finish its work when the node stops."""


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The configuration of a node.

    `endpoints` maps each member to the endpoint for its clients; the ports of the other roles follow that one. `bind`
    is the host to listen on, if it is not that of the node's own endpoint (`0.0.0.0` in a container), and `bind_port`
    the base port, if clients use another one. `peers` maps the members to where this node reaches them, if clients use
    other endpoints. `strict`: a namespace must be created before it is used. `keys`: a directory of keys. With it all
    connections are encrypted, and only known keys are accepted. `joins`: a node with an empty directory waits for
    `lessor init`, or until a running cluster admits it. `store`: a database for journal and lease state, if they are
    not in `data`.
    """

    node: int
    endpoints: dict[int, str]
    data: Path
    cluster: str = "lessor"
    bind: str = ""
    bind_port: int = 0
    peers: dict[int, str] | None = None
    strict: bool = False
    joins: bool = False
    keys: Path | None = None
    store: PostgresqlUrl | None = None


class Node:
    """A node of a cluster, in this process. `wait` returns when it has stopped, and why."""

    def __init__(self, config: NodeConfig, on_fatal: Callable[[str, BaseException], None] | None = None) -> None:
        """Open the data directory and bind the ports. `start` does the rest.

        Raises:
            BadRequest: the configuration is wrong.
            AddressInUse: a port is taken.
            ForeignDatabase: the directory belongs to another node or cluster, or has lost its journal.
            Corrupt: a file of the directory cannot be trusted.
        """
        if not __debug__:
            raise InvariantBroken("a node does not run under `python -O`: its assertions are part of it")
        if config.node not in config.endpoints:
            raise BadRequest(f"node {config.node} is not in the cluster {sorted(config.endpoints)}")
        size, most = len(config.cluster.encode()), limits.CLUSTER_NAME_BYTES_MAX
        if not 1 <= size <= most:
            raise BadRequest(f"a cluster's name must have 1 to {most} bytes in UTF-8, got {size}")
        self.config = config
        self.members = tuple(sorted(config.endpoints))
        self.counters = NodeCounters()
        self.failure: tuple[str, BaseException] | None = None
        self._on_fatal = on_fatal
        self._supervisor = Supervisor(self._fail)
        self._recipients: dict[Role, Any] = {role: LocalRef() for role in Role}
        self._refs: list[pykka.ActorRef[Shell]] = []
        self._stopped = threading.Event()
        self._stopping = threading.Lock()
        self._keys = keys = KeyDirectory(config.keys, config.node) if config.keys is not None else None
        self.directory = DataDirectory(
            config.data,
            Identity(config.cluster, config.node, self.members),
            joins=config.joins,
            store=config.store,
        )
        self._refused = config.data / "refused"
        if self._refused.exists():
            self.directory.close()
            raise ForeignDatabase(self._refused.read_text(encoding="utf-8"))
        # with the members, since nodes with different majorities must ignore each other
        cluster_text = f"{config.cluster} {self.members}"
        cluster = int.from_bytes(hashlib.sha256(cluster_text.encode()).digest()[:7], "big")
        self._authentication: Authentication | None = None
        self._sender = Sender(cluster, config.node, self.directory.incarnation)
        facts = NodeFacts(
            config.node,
            config.cluster,
            metadata.version("lessor"),
            config.endpoints,
            config.strict,
            self.directory.incarnation,
            self.directory.joined,
        )
        self._headers = Headers(Admission(facts, self.directory.roster))
        self.context: Context = make_context(keys.credentials if keys else None)
        self._ports: dict[Role, Socket] = {}
        _nodes.add(self)
        try:
            if keys is not None:
                assert isinstance(self.context, KeyedContext)
                self._authentication = Authentication(self.context, keys, self.counters)
            for role in (Role.GATEWAY, Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER):
                self._ports[role] = self._bind(role, partial(router, self.context, clients=role is Role.GATEWAY))
            self._feed = self._bind(Role.FEED, lambda endpoint: FeedPublisher(self.context, endpoint))
        except BaseException:
            for port in self._ports.values():
                port.close()
            self._close()
            raise

    @property
    def endpoints(self) -> str:
        """Where clients connect, as `lessor.connect` takes it: this node first."""
        own = self.config.endpoints[self.config.node]
        others = [endpoint for node, endpoint in self.config.endpoints.items() if node != self.config.node]
        return ",".join([own, *others])

    def start(self) -> "Node":
        """Start the roles, those with files first, and return when all are ready.

        Raises:
            ForeignDatabase, Corrupt: a file cannot be trusted; nothing is left running.
        """
        supervisor, ports, members, directory = self._supervisor, self._ports, self.members, self.directory
        try:
            saved_state = self._launch(
                Role.LEARNER,
                LearnerShell,
                supervisor,
                self._links(),
                ports[Role.LEARNER],
                self._feed,
                members,
                directory,
            )
            if self._keys is not None:
                self._keys.require(saved_state[-1].nodes, has_state=saved_state[0] > 0)
            self._launch(Role.GATEWAY, GatewayShell, supervisor, self._links(), ports[Role.GATEWAY])
            self._recipients[Role.GATEWAY].tell(saved_state[-1])
            self._launch(Role.EXPIRY_TIMER, ExpiryTimerShell, supervisor, self._links())
            promised = self._launch(
                Role.ACCEPTOR,
                AcceptorShell,
                supervisor,
                self._links(),
                ports[Role.ACCEPTOR],
                members,
                directory,
                saved_state,
            )
            own = self.config.endpoints[self.config.node]
            # log this before the proposer logs who leads: clients are served only with a leader
            log.info("node %d of cluster %r listens at %s", self.config.node, self.config.cluster, own)
            self._launch(
                Role.PROPOSER,
                ProposerShell,
                supervisor,
                self._links(),
                ports[Role.PROPOSER],
                members,
                promised,
                saved_state,
            )
        except BaseException:
            self.stop()
            if self.failure is not None:
                raise self.failure[1] from None  # hide the errors that it caused
            raise
        return self

    def ask_for_report(self, role: Role, reader: Callable[[Shell], None]) -> None:
        """Let a role call `reader` between two batches. An error there ends the node."""
        self._recipients[role].tell(ProxyCall(("report_to",), (reader,), {}))

    def stop(self) -> None:
        """Stop all roles, the last started first, and close everything. May be called twice, from any thread."""
        with self._stopping:
            if self._stopped.is_set():
                return
            self._supervisor.ending = True
            self._recipients[Role.PROPOSER].tell(HandOver())  # the others need not wait until this node has stopped
            for ref in reversed(self._refs):
                try:
                    ref.stop(block=True, timeout=STOP_TIMEOUT_S)
                except (pykka.Timeout, pykka.ActorDeadError):
                    log.debug("%s had stopped, or did not in time", ref)
            self._supervisor.wait_ended(STOP_TIMEOUT_S)  # a role that failed closes its own files
            launched = len(self._refs)
            for role in list(self._ports)[launched:]:
                self._ports[role].close()
            self._close()
            self._stopped.set()

    def wait(self, timeout_s: float | None = None) -> tuple[str, BaseException] | None:
        """Wait until the node has stopped; return the role that failed and its error, None if none did."""
        self._stopped.wait(timeout_s)
        return self.failure

    def leave_to_parent(self) -> None:
        """In the child of a fork: close the node's ports, and mark it as stopped. It belongs to the parent."""
        _, base = parse(self.config.endpoints[self.config.node])
        close_ports((self.config.bind_port or base) + int(role) for role in Role if role != Role.EXPIRY_TIMER)
        self._stopping, self._stopped = threading.Lock(), threading.Event()
        self._stopped.set()

    def __enter__(self) -> Self:
        """Return the node itself."""
        return self

    def __exit__(self, *_: object) -> None:
        """Stop the node."""
        self.stop()

    # --- private -----------------------------------------------------------------------------------------------------

    def _bind(self, role: Role, bind: Callable[[str], Any]) -> Any:
        host, base = parse(self.config.endpoints[self.config.node])
        endpoint = f"tcp://{self.config.bind or host}:{(self.config.bind_port or base) + int(role)}"
        try:
            return bind(endpoint)
        except zmq.ZMQError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                own = self.config.bind or host
                raise BadRequest(
                    f"{own} is not an address of this machine; give --bind the address to listen on"
                ) from None
            raise AddressInUse(
                f"cannot listen on {endpoint} ({role.name.lower()}): {error}. Is a node running there already?"
            ) from None

    def _links(self) -> Links:
        named, peers = self.config.endpoints, self.config.peers or {}
        return Links(
            self._sender,
            self._headers,
            self.directory,
            self.counters,
            self.context,
            self._recipients,
            self._on_disowned,
            detours={named[node]: endpoint for node, endpoint in peers.items()},
        )

    def _launch(self, role: Role, shell: type[Shell], *arguments: Any) -> Any:
        with self._stopping:  # a role that fails now stops the node only after this
            if self.failure is not None:
                raise self.failure[1]
            ref = shell.start(*arguments)
            found = self._supervisor.wait_ready()
            self._refs.append(ref)
            self._recipients[role].bind(ref)
            return found

    def _on_disowned(self, peer: int, age_ms: int) -> None:
        """Handle a peer that has another directory on record for this node's number."""
        node, admission = self.config.node, self._headers.admission
        if admission.gives_way(age_ms):
            error = ForeignDatabase(
                f"the cluster of node {peer} knows node {node} with another journal than the new one in "
                f"{self.config.data}: its promises are lost, so it must not come back under this number. "
                f"Start it on its old data directory, or {exclusion_advice(node)}."
            )
            self._refuse(error)
            self._fail("identity", error)
        elif not admission.waits:
            self._headers.disowned = peer, now_ms()
            self.counters.warn(
                "called_a_stranger",
                f"node {peer} knows node {node} with another data directory. If this one was replaced, stop it; "
                "otherwise two clusters use this address: correct the --cluster of the other one",
            )

    def _refuse(self, error: ForeignDatabase) -> None:
        """Store the error for the next start: a supervisor will restart the node, and peers need not tell it again."""
        with suppress(OSError):  # then a peer tells it again; it stops in any case
            self._refused.touch(0o600)
            self._refused.write_text(str(error), encoding="utf-8")

    def _fail(self, role: str, error: BaseException) -> None:
        if self.failure is not None:
            return
        if isinstance(error, JournalRolledBack):
            error = ForeignDatabase(
                f"{self.config.data} was restored from an older copy: {error}. Promises of node {self.config.node} "
                "are lost, so it must not vote with this directory. Start it on the newest one, if that is still "
                f"there, or {exclusion_advice(self.config.node)}."
            )
            self._refuse(error)
        self.failure = (role, error)
        log.critical("the %s of node %d failed: %s", role, self.config.node, error, exc_info=error)
        if self._on_fatal is not None:
            self._on_fatal(role, error)
        while True:
            try:  # in another thread, since a role cannot wait for its own end
                threading.Thread(target=self.stop, name="lessor-stop", daemon=True).start()
            except RuntimeError:  # the system allows no more threads now
                time.sleep(THREAD_AGAIN_S)
            else:
                return

    def _close(self) -> None:
        if self._authentication is not None:
            self._authentication.stop()
        end_context(self.context)
        self.directory.close()


_nodes: "weakref.WeakSet[Node]" = weakref.WeakSet()
_of_parents: list[Node] = []
"""Nodes of a parent process. If they were garbage-collected here, ZeroMQ would use threads that do not exist."""


def _after_fork() -> None:
    for node in list(_nodes):
        node.leave_to_parent()
    _of_parents.extend(_nodes)
    _nodes.clear()


os.register_at_fork(after_in_child=_after_fork)
