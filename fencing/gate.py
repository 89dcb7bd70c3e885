"""The in-memory gate, and the rule shared by all guards: reject any token older than the newest one seen."""

import threading
from typing import Any, Final, Protocol
from urllib.parse import quote

from ..core import limits
from ..core.errors import BadRequest, LessorError

TOKEN_MAX: Final = 2**63 - 1  # the largest integer that SQLite, PostgreSQL and lessor support
NAME_BYTES_MAX: Final = 3 * limits.NAMESPACE_BYTES_MAX + 1 + limits.NAME_BYTES_MAX  # longest resource_of() result


class StaleToken(LessorError):
    """The guard has seen a newer token, so this token's lease has ended. Nothing was written.

    `token` is the rejected token, and `newest` is the highest one.
    """

    __module__ = "lessor.fencing"

    def __init__(self, name: str, token: int, newest: int) -> None:
        super().__init__(name, token, newest)  # pass the arguments through so that the error can be pickled
        self.name = name
        self.token = token
        self.newest = newest

    def __str__(self) -> str:
        return f"token {self.token} for {self.name!r} is stale: the newest one is {self.newest}"


class GuardBusy(LessorError):
    """The guard timed out, could not reach the service, or cannot track any more names. Nothing was written."""

    __module__ = "lessor.fencing"


class HasToken(Protocol):
    """A lease, or any object that has a lease's namespace, name and fencing token."""

    @property
    def namespace(self) -> str: ...

    @property
    def name(self) -> str: ...

    @property
    def token(self) -> int: ...


class Gate(Protocol):
    """Tracks the newest fencing token for each name."""

    def admit(self, name: str, token: int) -> None:
        """Record the token, or raise `StaleToken` if a newer one has been seen."""


class TokenGate:
    """A thread-safe in-memory gate for up to `names_max` names, for resources that do not outlive the process.

    The default is 100,000 names, and none is ever evicted.
    """

    def __init__(self, names_max: int = limits.FENCED_NAMES_MAX) -> None:
        self._names_max = names_max
        self._lock = threading.Lock()
        self._newest: dict[str, int] = {}

    def admit(self, name: str, token: int) -> None:
        """Check the token and record it.

        Raises:
            StaleToken: a newer token has been seen.
            GuardBusy: the name is new and the gate is full. Names are never evicted, because a stale token for an
                evicted name would be accepted.
            BadRequest: the name or the token is invalid.
        """
        validate(name, token)
        with self._lock:
            newest = self._newest.get(name, 0)
            reject_if_stale(name, token, newest)
            if token > newest:
                if name not in self._newest and len(self._newest) >= self._names_max:
                    raise GuardBusy(f"this gate has reached its limit of {self._names_max} names")
                self._newest[name] = token

    def newest(self, name: str) -> int:
        """Return the newest token seen for `name`, or 0 if there is none."""
        with self._lock:
            return self._newest.get(name, 0)


def reject_if_stale(name: str, token: int, newest: int) -> None:
    """Raise `StaleToken` if `token` is older than `newest`. An equal token passes, so a holder can keep writing."""
    if token < newest:
        raise StaleToken(name, token, newest)


def validate(name: Any, token: Any) -> None:
    """Raise `BadRequest` if the name or the token is invalid."""
    if not isinstance(name, str) or not 1 <= len(name.encode("utf-8", "surrogatepass")) <= NAME_BYTES_MAX:
        raise BadRequest(f"name must be a string of 1 to {NAME_BYTES_MAX} bytes")
    if not isinstance(token, int) or isinstance(token, bool) or not 1 <= token <= TOKEN_MAX:
        raise BadRequest(f"token must be an integer between 1 and {TOKEN_MAX}, got {token!r}")


def resource_of(lease: HasToken) -> str:
    """Combine a lease's namespace and name into a single name under which a guard can track its token.

    The path ("users", "42") and the plain name "users/42" map to the same result. If both are held, the guard rejects
    the one with the lower token. The collision can never cause a former holder to be accepted. Every guard treats the
    two forms as one name, so use only one of them.

    >>> from types import SimpleNamespace
    >>> resource_of(SimpleNamespace(namespace="default", name="reports/nightly", token=7))
    'default/reports/nightly'
    """
    return namespace_prefix(lease.namespace) + escape_marker(lease.name)


def escape_marker(name: str) -> str:
    """Replace U+10FFFF with a control character, which no name contains.

    The rows below a path must sort before its marker (see `dialects.MARKER`), or a parent would overlook them.
    """
    return name.replace("\U0010ffff", "\x7f")


def namespace_prefix(namespace: str) -> str:
    """Return the prefix that `resource_of` adds to the names in a namespace."""
    return f"{quote(namespace, safe='')}/"
