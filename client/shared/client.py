"""What both clients share: arguments, which are checked before a request is sent, and what answers mean."""

import os
import socket
import sys
from collections.abc import Callable, Sequence
from functools import lru_cache
from random import random
from typing import Any, Final, TypedDict

from ...core import limits
from ...core.endpoints import parse_list
from ...core.value import value
from ...core.wire.commands import FOREVER, Claim, OpenSession, Renew
from ...core.wire.resources import Resource
from ...core.wire.results import ClaimInfo, ClaimPage
from ...core.wire.validation import check, check_flag
from ..durations import Duration, milliseconds, ttl_milliseconds
from ..errors import BadRequest
from ..plain import plain
from ..resources import Want, resources_of
from ..sansio.protocol import Protocol
from ..sansio.records import Terms
from ..sansio.session import read_session
from ..views import LeaseView, lease_view
from .connection import BaseCaller
from .credentials import credentials_of
from .notify import check_on_lost
from .process import CLIENT, OfOneProcess

ENDPOINTS: Final = "LESSOR_ENDPOINTS"
"""The environment variable that says where the nodes are."""


class Options(TypedDict, total=False):
    """What `connect` takes besides the endpoints and the namespace: the arguments of `Client` with these names."""

    holder: str | None
    session_timeout: Duration
    request_timeout: Duration
    description: str
    detect_deadlocks: bool
    session: str | None
    auto_ping: bool
    key: str | os.PathLike[str] | None


_DEFAULT_TERMS = Terms()


@value
class Wish:
    """What a caller wants to hold, and how."""

    claim: Claim
    terms: Terms
    on_lost: Any
    keeper: str | None


class BaseClient(OfOneProcess):
    """What the clients of both kinds have in common."""

    _instead = CLIENT
    _caller: BaseCaller

    def __init__(
        self,
        endpoints: str | Sequence[str] | None,
        namespace: str,
        holder: str | None,
        session_timeout: Duration,
        request_timeout: Duration,
        description: str,
        *,
        detect_deadlocks: bool,
        session: str | None,
        auto_ping: bool,
        key: str | os.PathLike[str] | None,
    ) -> None:
        """Check the arguments."""
        namespace, holder, description, session = plain((namespace, holder, description, session))
        self.namespace = namespace
        check_flag("detect_deadlocks", detect_deadlocks)
        check_flag("auto_ping", auto_ping)
        self._detect_deadlocks = detect_deadlocks
        self._holder = holder
        session_timeout_ms = milliseconds(
            session_timeout, "session timeout", limits.SESSION_TIMEOUT_MS_MIN, limits.SESSION_TIMEOUT_MS_MAX
        )
        check(OpenSession(bytes(limits.SESSION_KEY_BYTES), session_timeout_ms, description, namespace))
        check(Claim(namespace, (Resource(("x",)),), self.holder, b"", 0, 0, detached=False))
        nodes = parse_list(_joined(endpoints))
        self._request_timeout_ms = milliseconds(request_timeout, "request timeout", 1)
        self._credentials = credentials = credentials_of(key)
        tickets = [read_session(session)] if session is not None else []
        for ticket in tickets:
            if ticket.namespace != namespace:
                raise BadRequest(f"the session is of the namespace {ticket.namespace!r}, not {namespace!r}")
            session_timeout_ms = ticket.timeout_ms

        def make_protocol() -> Protocol:
            # once: a child of a fork begins with a session of its own
            ticket = tickets.pop() if tickets else None
            protocol = Protocol(
                nodes,
                _draw_key,
                session_timeout_ms,
                description,
                random,
                namespace,
                ticket,
                auto_ping=auto_ping,
                probe=True,
            )
            protocol.on_session_end = on_session_end
            protocol.credentials = credentials
            return protocol

        self._on_session_end = on_session_end = list[Callable[[str], None]]()
        self._make_protocol: Callable[[], Protocol] = make_protocol
        self._nodes = nodes

    def __repr__(self) -> str:
        """Show the namespace, the holder and the nodes."""
        return f"<{type(self).__name__} {self.namespace!r} holder={self.holder!r} of {', '.join(self._nodes)}>"

    @property
    def holder(self) -> str:
        """The holder that others see, unless an acquire names another one."""
        return self._holder if self._holder is not None else _default_holder(os.getpid())

    def _chain(self) -> int:
        """Return the number of the thread or task that asks."""
        raise NotImplementedError

    def _wish(
        self,
        name: Want,
        ttl: Duration | None,
        timeout: Duration | None,
        *,
        data: bytes = b"",
        holder: str | None = None,
        detached: bool = False,
        on_lost: Any = None,
        keeper: str | None = None,
        begins: bool = True,
        auto_renew: bool = True,
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
    ) -> Wish:
        """Return the checked request; not `begins`: it is only checked now, and sent later."""
        holder = self.holder if holder is None else plain(holder)
        ttl_ms = 0 if ttl is None else ttl_milliseconds(ttl)
        wait_ms = FOREVER if timeout is None else milliseconds(timeout, "timeout", 0, limits.WAIT_MS_MAX)
        if on_lost is not None:
            check_on_lost(on_lost, awaited=self._caller.awaits_callbacks)
        if keeper is not None:
            _check_keeper(keeper := plain(keeper), renews=bool(ttl_ms and auto_renew))
        terms = _DEFAULT_TERMS
        if auto_renew is not True or max_hold is not None or progress_timeout is not None:
            terms = checked_terms(ttl_ms, auto_renew=auto_renew, max_hold=max_hold, progress_timeout=progress_timeout)
        chain = self._chain() if self._detect_deadlocks and wait_ms and begins else 0
        resources = resources_of(name)
        claim = Claim(
            self.namespace, resources, holder, plain(data), ttl_ms, wait_ms, detached, terms.max_hold_ms, chain
        )
        check(claim)
        return Wish(claim, terms, on_lost, keeper)


def _check_keeper(keeper: str, *, renews: bool) -> None:
    if keeper != "process":
        raise BadRequest(f"a keeper is 'process' or None, not {keeper!r}")
    if sys.platform == "win32":
        raise BadRequest('keeper="process" needs a POSIX system; on Windows, choose a longer ttl instead')
    if not renews:
        raise BadRequest("a keeper needs a ttl and auto_renew: it renews the lease")


def views(protocol: Protocol, page: Any) -> tuple[list[LeaseView], int]:
    """Return a page of claims as users see them, and where the next page begins (0: there is none)."""
    assert isinstance(page, ClaimPage)
    return [view_of(protocol, info) for info in page.claims], page.upto


def view_of(protocol: Protocol, info: ClaimInfo) -> LeaseView:
    """Return one claim as users see it."""
    anchor = protocol.anchor
    return lease_view(info, anchor.clock_ms, anchor.over_after_ms(info.expires_at_ms))


def shown(resources: Sequence[Resource]) -> str:
    """Return the names of resources, as text for people."""
    return ", ".join(repr("/".join(resource.path)) for resource in resources)


def renewal_milliseconds(token: int, ttl: Duration | None) -> int:
    """Return the ttl of a renewal, 0 for the lease's own; checked."""
    ttl_ms = 0 if ttl is None else ttl_milliseconds(ttl)
    check(Renew(token, ttl_ms))
    return ttl_ms


def checked_terms(
    ttl_ms: int, *, auto_renew: bool = True, max_hold: Duration | None = None, progress_timeout: Duration | None = None
) -> Terms:
    """Return the terms of a lease, checked.

    Raises:
        BadRequest: the terms contradict each other, or are out of bounds.
    """
    check_flag("auto_renew", auto_renew)
    max_hold_ms = progress_ms = 0
    if max_hold is not None:
        max_hold_ms = milliseconds(max_hold, "max_hold", limits.TTL_MS_MIN, limits.MAX_HOLD_MS_MAX)
    if progress_timeout is not None:
        progress_ms = milliseconds(progress_timeout, "progress_timeout", 1)
    if progress_ms and not (auto_renew and ttl_ms):
        raise BadRequest("progress_timeout needs a ttl and auto_renew: it stops the renewal in the background")
    return Terms(auto_renew, max_hold_ms, progress_ms)


def patience(usual: Duration | None, *, blocking: bool, timeout: Duration | None) -> Duration | None:
    """Return how long the `acquire` of a lock waits, None for ever; `usual`: what `Client.lock` was told.

    Raises:
        BadRequest: a timeout for a call that does not wait, as `threading.Lock` says.
    """
    check_flag("blocking", blocking)
    unsaid = timeout == -1
    if blocking:
        return usual if unsaid else timeout
    if not unsaid and timeout != 0:
        raise BadRequest("a timeout needs blocking=True")
    return 0


@lru_cache(1)  # `gethostname` releases the GIL, which is slow with many threads
def _default_holder(pid: int) -> str:
    return f"{socket.gethostname()}:{pid}"


def _draw_key() -> bytes:
    return os.urandom(limits.SESSION_KEY_BYTES)


def _joined(endpoints: Any) -> str:
    if endpoints is None:
        endpoints = os.environ.get(ENDPOINTS, "")
        if not endpoints.strip():
            raise BadRequest(
                f"no endpoints: give connect() those of the nodes, or set {ENDPOINTS}, as to tcp://127.0.0.1:7411"
            )
    if isinstance(endpoints, str):
        return plain(endpoints)
    if not isinstance(endpoints, Sequence) or not all(isinstance(each, str) for each in endpoints):
        raise BadRequest(
            f"endpoints are text, or a list of texts such as 'tcp://127.0.0.1:7411', not {endpoints!r:.80}"
        )
    return ",".join(plain(tuple(endpoints)))
