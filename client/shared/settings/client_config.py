"""Client configuration, shared by the blocking and asyncio clients and validated on construction."""

import os
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import fields
from functools import lru_cache
from random import Random
from typing import Any, Final, Self, TypedDict

from ....core import limits
from ....core.value import frozen
from ....core.wire.commands import DEFAULT_NAMESPACE, Claim, OpenSession
from ....core.wire.labels import add_label
from ....core.wire.resources import Resource
from ....core.wire.validation import check_flag, check_operation
from ....platforms.event_loops import make_absolute
from ....transport.local.endpoint import find_directory, parse_endpoints, pin_directory
from ... import frameworks
from ...durations import Duration, to_milliseconds
from ...errors import BadRequest
from ...normalization import normalize
from ...sansio.protocol import Protocol
from ...sansio.session import parse_session_ticket
from .credentials import KeyFile, find_key, load_credentials
from .location import ENDPOINTS_HINT, ENDPOINTS_VARIABLE, Settings, keep_only_path, locate, warn_about_variables


class _ImplicitNamespace(str):
    __slots__ = ()


IMPLICIT_NAMESPACE: Final[str] = _ImplicitNamespace(DEFAULT_NAMESPACE)
"""The default of the `namespace` argument. It equals "default", but can be told apart from an explicit "default"."""


@frozen
class SessionOptions:
    """The options that all entry points share, and that travel with a pickled function. `ClientConfig` checks them."""

    holder: str | None
    session_timeout: Duration
    request_timeout: Duration
    description: str
    detect_deadlocks: bool
    session_dir: str | os.PathLike[str] | None

    @classmethod
    def pick(cls, arguments: Mapping[str, Any]) -> Self:
        """Take the options from a function's arguments. Its signature has to spell them out for `help` and editors."""
        return cls(*[arguments[field.name] for field in fields(cls)])

    def to_pairs(self) -> tuple[tuple[str, Any], ...]:
        pairs = {field.name: getattr(self, field.name) for field in fields(self)}
        if self.session_dir is not None:
            pairs["session_dir"] = resolve_session_dir(self.session_dir)
        return tuple(pairs.items())


class Options(TypedDict, total=False):
    """The keyword arguments that `connect` forwards to `Client`."""

    holder: str | None
    session_timeout: Duration
    request_timeout: Duration
    description: str
    detect_deadlocks: bool
    session_dir: str | os.PathLike[str] | None
    session: str | None
    auto_ping: bool
    key: str | os.PathLike[str] | None


def check_option_names(names: Iterable[str]) -> None:
    """Raise TypeError for an unknown option of `connect`. Python's own error would blame the constructor instead."""
    for name in names:
        if name not in Options.__annotations__:
            raise TypeError(f"connect() got an unexpected keyword argument {name!r}")


class ClientConfig:
    """Validates the arguments of `Client`, and builds protocols from them."""

    def __init__(
        self,
        endpoints: str | Sequence[str] | None,
        namespace: str,
        options: SessionOptions,
        *,
        key: KeyFile,
        session: str | None = None,
        auto_ping: bool = True,
    ) -> None:
        warn_about_variables()
        if (django := frameworks.checks.find_django()) is not None:
            django.check_settings()
        text = None if endpoints is None else join_endpoints(endpoints)
        self.location = location = locate(text, namespace, has_namespace=namespace is not IMPLICIT_NAMESPACE)
        self.namespace, self._holder, self._description, session = normalize(
            (location.namespace, options.holder, options.description, session)
        )
        check_flag("detect_deadlocks", options.detect_deadlocks)
        check_flag("auto_ping", auto_ping)
        self.detect_deadlocks = options.detect_deadlocks
        self._auto_ping = auto_ping
        self._session_dir = resolve_session_dir(options.session_dir)
        self._session_timeout_ms = to_milliseconds(
            options.session_timeout, "session timeout", limits.SESSION_TIMEOUT_MS_MIN, limits.SESSION_TIMEOUT_MS_MAX
        )
        check_operation(
            OpenSession(bytes(limits.SESSION_KEY_BYTES), self._session_timeout_ms, self._description, self.namespace)
        )
        check_operation(
            Claim(self.namespace, (Resource(("x",)),), self.holder, data=b"", ttl_ms=0, wait_ms=0, detached=False)
        )
        if location.endpoints is None:
            raise BadRequest(f"no endpoints: pass them to connect() or set {ENDPOINTS_VARIABLE}, {ENDPOINTS_HINT}")
        self.endpoints = parse_endpoints(location.endpoints)
        self.request_timeout_ms = to_milliseconds(options.request_timeout, "request timeout", 1)
        key = location.key if key is None else key
        key = "" if find_directory(self.endpoints) else find_key(key)  # a directory has its own
        self._key_file, self._credentials = keep_only_path(key), load_credentials(key)
        self.on_session_end: list[Callable[[str], None]] = []
        self._ticket = ticket = None if session is None else parse_session_ticket(session)
        if ticket is not None:
            if ticket.namespace != self.namespace:
                raise BadRequest(f"the session belongs to namespace {ticket.namespace!r}, not {self.namespace!r}")
            self._session_timeout_ms = ticket.timeout_ms
        self._options = SessionOptions(  # plain values, since the caller's may not be picklable
            self._holder,
            self._session_timeout_ms / 1000,
            self.request_timeout_ms / 1000,
            self._description,
            self.detect_deadlocks,
            None if options.session_dir is None else self._session_dir,
        )

    @property
    def holder(self) -> str:
        return self._holder if self._holder is not None else _default_holder(os.getpid())

    def to_settings(self) -> Settings:
        """Return the settings with which another process can create an equivalent client."""
        return Settings(",".join(self.endpoints), self.namespace, self._key_file, self._options.to_pairs())

    def make_protocol(self) -> Protocol:
        """Create a protocol. Only the first one takes over the given `session`; a forked child opens its own."""
        ticket, self._ticket = self._ticket, None
        protocol = Protocol(
            self.endpoints,
            session_timeout_ms=self._session_timeout_ms,
            generate_key=_generate_key,
            random=Random(os.urandom(16)).random,  # noqa: S311 - jitter; the application may seed the global one
            description=add_label(self._description, self.holder, socket.gethostname()),
            namespace=self.namespace,
            ticket=ticket,
            auto_ping=self._auto_ping,
            probe=True,
            request_timeout_ms=self.request_timeout_ms,
        )
        protocol.on_session_end = self.on_session_end
        protocol.credentials = self._credentials
        protocol.session_dir = self._session_dir
        return protocol


def resolve_session_dir(given: object) -> str:
    """Return an absolute path, so that a change of the working directory has no effect, or "" if there is none."""
    path = os.environ.get("LESSOR_SESSION_DIR", "") if given is None else given
    path = os.fspath(path) if isinstance(path, os.PathLike) else path
    if not isinstance(path, str) or "\0" in path:
        raise BadRequest(f"session_dir must be the path of a directory, such as '/run/shop/lessor', got {given!r:.80}")
    return path and os.path.normpath(make_absolute(os.path.expanduser(path)))  # noqa: PTH111 - `Path` raises without a home


@lru_cache(1)  # `gethostname` releases the GIL, and reacquiring it is slow with many threads
def _default_holder(pid: int) -> str:
    return f"{socket.gethostname()}:{pid}"


def _generate_key() -> bytes:
    return os.urandom(limits.SESSION_KEY_BYTES)


def join_endpoints(endpoints: object) -> str:
    """Return the `endpoints` argument as a comma-separated string or a URL."""
    if isinstance(endpoints, str):
        return pin_directory(normalize(endpoints))
    if not isinstance(endpoints, Sequence) or not all(isinstance(endpoint, str) for endpoint in endpoints):
        raise BadRequest(
            f"endpoints must be a string or a list of strings such as 'tcp://127.0.0.1:7411', got {endpoints!r:.80}"
        )
    return pin_directory(",".join(normalize(tuple(endpoints))))
