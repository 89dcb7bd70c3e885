"""Explains failed CURVE handshakes.

ZeroMQ handshakes fail silently. Only the socket's monitor reports the failure, and often without a cause, because the
peer may have hung up first. In that case we probe the port directly: its ZMTP 3.1 greeting names its security
mechanism.

The node has the same problem: a client that hangs up first looks like a TCP health check. On Linux, the node prevents
that with `let_peers_greet_first`. For other nodes, a client without a key finishes the greeting in a probe.

A load balancer also hangs up, when it picks a dead node. A probe would then use up the next node's turn in a round
robin, every time, and that node may be the leader. A client therefore just reconnects after the first few hang-ups.
"""

import _socket
import socket
import sys
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import zmq

from ...core import limits
from ...platforms import native
from .keys import SECRET_FILE_VARIABLE, SECRET_VARIABLE, Credentials

PROBE_TIMEOUT_S: Final = 2.0

PROBE_INTERVAL_S: Final = 0.5
"""The minimum delay between two probes of the same port."""

WRONG_KEY_PROBES: Final = 3
"""How many probes in a row, each after a failed handshake, must find a node before the service key is blamed. A load
balancer also hangs up when it has no node to offer, and the probe that follows may reach one."""

DEAD_NODES_MAX: Final = limits.NODES_MAX // 2
"""How many dead nodes in a row a load balancer can pick while the cluster has a leader."""

MECHANISM_MISMATCH: Final = int(zmq.Event.PROTOCOL_ERROR_ZMTP_MECHANISM_MISMATCH)
CRYPTOGRAPHIC_ERROR: Final = int(zmq.Event.PROTOCOL_ERROR_ZMTP_CRYPTOGRAPHIC)

_SIGNATURE: Final = b"\xff\0\0\0\0\0\0\0\1\x7f\3"
_MECHANISM: Final = slice(12, 32)
_GREETING_BYTES: Final = 64
_KEYLESS_GREETING: Final = (_SIGNATURE + b"\1NULL").ljust(_GREETING_BYTES, b"\0")


def let_peers_greet_first(listener: _socket.socket) -> None:
    """Accept a connection only once it has data, or after about a second. Only Linux can do that.

    ZeroMQ sends its greeting in three steps, each in response to the peer's previous one. The side that starts late
    reads the other's mechanism first, so this makes the node, rather than the client, find a mismatch.
    """
    if sys.platform == "linux":
        with suppress(OSError):  # some sandboxes lack the option
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)


def probe_mechanism(host: str, port: int, has_key: bool = True) -> str:  # noqa: FBT001, FBT002
    """Return a port's security mechanism, "NULL" or "CURVE", or "" if it sends no greeting."""
    with suppress(OSError):
        for family, kind, _, _, address in native.getaddrinfo(host, port, type=socket.SOCK_STREAM):
            with suppress(OSError), closing(_socket.socket(family, kind)) as connection:  # never monkey-patched
                connection.settimeout(PROBE_TIMEOUT_S)
                connection.connect(address)
                mechanism = _read_mechanism(connection)
                if mechanism == "CURVE" and not has_key:
                    with suppress(OSError):
                        connection.sendall(_KEYLESS_GREETING[len(_SIGNATURE) :])
                return mechanism
    return ""


def _read_mechanism(connection: _socket.socket) -> str:
    connection.sendall(_SIGNATURE)
    greeting = b""
    while len(greeting) < _GREETING_BYTES and (chunk := connection.recv(_GREETING_BYTES)):
        greeting += chunk
    return greeting[_MECHANISM].rstrip(b"\0").decode("ascii", "replace")


class HandshakeTracker:
    """Tracks the handshakes of one outgoing connection."""

    def __init__(self, endpoint: str, credentials: Credentials | None, *, may_be_balanced: bool = False) -> None:
        self.refusal = ""
        """Why the peer is refusing the connection, if known."""
        self.lacks_service_key = False
        """Whether the cause of `refusal` is that the client's key file does not list the peer's service key."""
        self.is_diagnosing = False
        """Whether the cause of a failed handshake is still being determined."""
        self._endpoint = endpoint
        self._credentials = credentials
        key_count = len(credentials.service_keys) if credentials else 1
        self._failures_to_probe = key_count + (DEAD_NODES_MAX if may_be_balanced else 0)
        self._is_probing = False
        self._probed_at = -PROBE_INTERVAL_S
        self._failures = 0
        self._greetings = 0  # consecutive probes that found a node with keys

    def on_event(self, event: int, detail: int) -> None:
        """Handle a monitor event."""
        match event:
            case zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_CLOSED:  # CLOSED means that no connection was made
                self._set_refusal("")
                self.is_diagnosing, self._failures, self._greetings = False, 0, 0
            case zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL if detail == MECHANISM_MISMATCH:
                if self._credentials is None and not self.refusal and self._can_probe:
                    self._start_probe()
                self._set_refusal(self._describe_mismatch())
            case zmq.EVENT_HANDSHAKE_FAILED_AUTH if self._credentials is not None:
                self._set_refusal(_describe_rejection(self._endpoint, self._credentials))
            case zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL if self._can_probe:
                self._failures += 1
                if self._failures < self._failures_to_probe:
                    self.is_diagnosing = True  # the next node or the next service key may work
                elif time.monotonic() - self._probed_at >= PROBE_INTERVAL_S:
                    self._start_probe()

    def _set_refusal(self, text: str, *, lacks_service_key: bool = False) -> None:
        self.lacks_service_key = lacks_service_key  # first, because another thread reads it once it sees the refusal
        self.refusal = text

    @property
    def _can_probe(self) -> bool:
        return not self._is_probing and self._endpoint.startswith("tcp://")

    def _start_probe(self) -> None:
        self.is_diagnosing = self._is_probing = True
        try:
            native.start_thread(self._probe, "lessor-greeting")
        except RuntimeError:  # out of threads
            self.is_diagnosing = self._is_probing = False

    def _probe(self) -> None:
        host, _, port = self._endpoint.removeprefix("tcp://").rpartition(":")
        mechanism = probe_mechanism(host.strip("[]"), int(port), self._credentials is not None)
        self._greetings = self._greetings + 1 if mechanism == "CURVE" and self._failures else 0
        if mechanism == ("NULL" if self._credentials else "CURVE"):
            self._set_refusal(self._describe_mismatch())
        elif self._greetings and self._credentials is not None:
            if self._greetings < WRONG_KEY_PROBES:
                self._is_probing = False  # the next failure starts another probe at once
                return
            is_file = isinstance(self._credentials.source, Path)
            self._set_refusal(_describe_other_service(self._endpoint, self._credentials), lacks_service_key=is_file)
        self._probed_at = time.monotonic()
        self.is_diagnosing = self._is_probing = False

    def _describe_mismatch(self) -> str:
        if self._credentials is None:
            return (
                f"{self._endpoint} accepts only clients with a key; set LESSOR_SECRET, or pass a key with key=, --key "
                "or LESSOR_KEY"
            )
        if _is_derived(self._credentials):
            return f"{self._endpoint} does not use keys; give it the same secret, or unset {self._credentials.source}"
        return f"{self._endpoint} does not use keys; connect without one (key=, --key or LESSOR_KEY)"


def _is_derived(credentials: Credentials) -> bool:
    return credentials.source in (SECRET_VARIABLE, SECRET_FILE_VARIABLE)


def _describe_rejection(endpoint: str, credentials: Credentials) -> str:
    cause = (
        "the key is unknown or has been removed. If it used to work and nobody has removed it, the likely cause is "
        "that a server has lost its volume, or a second server is running at the same address"
    )
    if _is_derived(credentials):  # the node does have one of its values
        cause = "this is not the node's port for clients, or the node lacks the first of two secrets"
    elif not isinstance(credentials.source, Path):
        cause += ". Otherwise, get a new one with `lessor keys issue`"
    return f"{endpoint} rejected the key of {credentials.name!r} in {credentials.source}: {cause}"


def _describe_other_service(endpoint: str, credentials: Credentials) -> str:
    if _is_derived(credentials):
        return f"{endpoint} has a different secret than the one in {credentials.source}, or uses key files"
    advice = "" if isinstance(credentials.source, Path) else "; if the secret was rotated, issue the key again"
    return f"{endpoint} has a different service key than the one in {credentials.source}{advice}"
