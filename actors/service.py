"""Runs a node with its watchdog and its monitoring port, for `lessor serve` and `lessor.embedded` alike.

Nothing here affects the process as a whole. Signals, limits and the response to a failure are up to the caller.
"""

import logging
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass

from ..transport.ports import AddressInUse, listen
from ..transport.resolver import describe_unresolved_hosts
from .learner import LoadingContext
from .monitoring.addresses import AddressWatch
from .monitoring.monitor import Monitor
from .monitoring.systemd import Notifier
from .monitoring.watchdog import Watchdog
from .node import Node, NodeConfig

log = logging.getLogger("lessor")


@dataclass(frozen=True, slots=True)
class Service:
    """A running node."""

    node: Node
    monitor: Monitor
    http_url: str
    """The base URL of the health and metrics pages, or "" if they are not served."""


@contextmanager
def run_service(
    config: NodeConfig,
    on_fatal: Callable[[str, BaseException], None],
    *,
    http_address: tuple[str, int] | None = None,
    notify_socket: str = "",
    is_supervised: bool = True,
    loading: LoadingContext = nullcontext,
) -> Iterator[Service]:
    """Run a node for the duration of the `with` block. Raises the same errors as `Node` and `Node.start`.

    Args:
        config: the node's configuration.
        on_fatal: called from another thread if a role fails or hangs, or the node's address has changed. It must end
            the `with` block or the process.
        http_address: the host and port at which to serve the health and metrics pages.
        notify_socket: the address at which to notify systemd.
        is_supervised: whether the node can count on being restarted after `on_fatal`.
        loading: returns a context in which the stored state is loaded.
    """
    node: Node | None = None
    addresses: AddressWatch | None = None
    listener: socket.socket | None = None

    def on_bound(hosts: list[str]) -> None:
        nonlocal addresses, listener
        addresses = AddressWatch(config, hosts, is_supervised=is_supervised)
        addresses.check_at_startup()
        if http_address is not None:
            listener = stack.enter_context(listen(*http_address, "choose another --http-port or --http-host"))

    def on_hang(role: str, error: BaseException) -> None:
        on_fatal(role, error)
        if node is not None:
            node.abort_start(error)

    with ExitStack() as stack:
        watchdog = stack.enter_context(Watchdog(config.node, Notifier(notify_socket), on_hang))
        node = stack.enter_context(_open_node(config, on_fatal, on_bound))
        assert addresses is not None
        monitor = Monitor(node)
        watchdog.watch(monitor, addresses)
        http_url = ""
        if listener is not None:
            http_url = stack.enter_context(monitor.serve(listener)).url
            log.info("serving metrics at %s/metrics", http_url)
        node.start(loading)
        watchdog.notify_started()
        yield Service(node, monitor, http_url)
        watchdog.notify_stopping()


def _open_node(
    config: NodeConfig, on_fatal: Callable[[str, BaseException], None], on_bound: Callable[[list[str]], None]
) -> Node:
    try:
        return Node(config, on_fatal, on_bound)
    except AddressInUse:  # ZeroMQ reports an unknown host name like any other failure to bind
        if reason := describe_unresolved_hosts([config.listen_endpoint]):
            raise AddressInUse(f"{reason}; set --bind to the address to listen on") from None
        raise
