"""Watches the addresses that a node listens on, which DHCP, a VPN or a DNS change can make obsolete."""

import logging
from collections.abc import Callable, Sequence
from ipaddress import ip_address
from typing import Final

from ...core.listening import AddressProblem, check_addresses, describe_loopback, is_loopback
from ...transport.ports import AddressInUse, is_local_address
from ...transport.resolver import get_host, is_ip_literal, parse_host, resolve_hosts
from ..node import NodeConfig

CHECKS_PER_POLL: Final = 3
"""The addresses are polled at every third check of the watchdog, since each poll costs a DNS query."""

CONFIRMATIONS: Final = 3
"""How many consecutive polls must find the same problem. An interface may lose its address while it is reconfigured."""

log = logging.getLogger("lessor.actors.watchdog")


class AddressWatch:
    """Compares a node's listening addresses with what its host name resolves to."""

    def __init__(self, config: NodeConfig, listening: Sequence[str], *, is_supervised: bool) -> None:
        """`listening` holds the IP addresses that the node has bound. `is_supervised` means that it gets restarted."""
        self._is_supervised = is_supervised
        self._host = parse_host(config.listen_endpoint)
        self._is_literal = is_ip_literal(config.listen_endpoint)
        self._listening = listening
        # An operator who asks for a loopback address, for example because of a tunnel, gets one.
        is_accidental = is_loopback(listening) and not config.bind and not self._is_literal
        self._peers = {node: parse_host(peer) for node, peer in config.endpoints.items()} if is_accidental else {}
        self._peers.pop(config.node, None)
        self._check_count = 0
        self._problem: AddressProblem | None = None
        self._streak = 0

    def check_at_startup(self) -> None:
        """Raise `AddressInUse` if peers could not reach the node. `check` covers names that resolve later."""
        if problem := self._find_remote_peer(resolve_hosts(self._peers.values()).__getitem__):
            raise AddressInUse(problem.text)

    def check(self, *, is_ready: bool) -> None:
        """Log a lasting problem, or raise `AddressInUse` if the node must exit. Never waits for a name server."""
        self._check_count += 1
        if self._check_count % CHECKS_PER_POLL:
            return
        # Stopping a reachable node that nothing restarts would turn a short outage into a permanent one.
        is_ready = is_ready or not self._is_supervised
        problem = self._find_change(is_ready=is_ready) or self._find_remote_peer(_get_cached_addresses)
        if problem is None and self._problem is not None and self._streak >= CONFIRMATIONS:
            log.info("the node listens on the addresses of %s again", self._host)
        self._problem, self._streak = problem, self._streak + 1 if problem == self._problem else 1
        if problem is not None and self._streak == CONFIRMATIONS:
            if problem.must_exit:
                raise AddressInUse(problem.text)
            log.warning("%s", problem.text)

    def _find_change(self, *, is_ready: bool) -> AddressProblem | None:
        # A wildcard follows every change, and a link-local address cannot be probed without its interface.
        if any(address.is_unspecified or address.is_link_local for address in map(ip_address, self._listening)):
            return None
        resolved = self._listening if self._is_literal else _get_cached_addresses(self._host)
        resolved = [address.strip("[]") for address in resolved]
        available = [address for address in resolved if is_local_address(address, default=address in self._listening)]
        return check_addresses(self._host, self._listening, available, is_ready=is_ready) if resolved else None

    def _find_remote_peer(self, resolve: Callable[[str], list[str]]) -> AddressProblem | None:
        for node, host in self._peers.items():
            addresses = resolve(host)
            if addresses and not any(is_local_address(address.strip("[]"), default=True) for address in addresses):
                return AddressProblem(describe_loopback(self._host, self._listening, node), must_exit=True)
        return None


def _get_cached_addresses(host: str) -> list[str]:
    """Return the latest result of a successful lookup, so that a DNS outage changes nothing."""
    return get_host(host).addresses()
