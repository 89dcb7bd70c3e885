"""Confirms with the service that a token belongs to a current, exclusive lease on a name."""

import inspect
from collections.abc import Sequence
from typing import Protocol

from ..core.errors import BadRequest, LessorError
from ..core.text import REVERTED_HELP, format_name
from ..core.wire.resources import WRITE, Resource, covers
from .gate import GuardBusy, StaleToken, escape_marker, namespace_prefix

Name = str | tuple[str, ...]
"""A lock's name, its `resource_of`, or its path."""


class TokenNotHeld(StaleToken):
    """The service reports that the token is not held, or that its lease is not an exclusive lock on the name.

    A pinned lease counts as held. The guard's client need not be the holder, but must be in the lock's namespace.
    """

    __module__ = "lessor.fencing"

    def __init__(self, name: str, token: int, newest: int, reason: str) -> None:
        super().__init__(name, token, newest)
        self._reason = reason

    def __str__(self) -> str:
        return f"token {self.token} for {self.name!r} {self._reason}"


class PoisonedFence(StaleToken):
    """The token is held, but the guard has recorded a higher one.

    That one was not granted for this lock, or the service has forgotten it because it was reverted to a snapshot.
    """

    __module__ = "lessor.fencing"

    def __str__(self) -> str:
        return (
            f"token {self.token} for {self.name!r} is held, but the guard has recorded token {self.newest}. If lessor "
            f"was reverted to a snapshot, see {REVERTED_HELP}. Otherwise, that token was invented or belongs to "
            "another lock or cluster; stop whatever wrote it, then call SqlGuard.repair"
        )


class HeldLease(Protocol):
    """The attributes of `lessor.LeaseView` that a guard uses."""

    @property
    def namespace(self) -> str: ...

    @property
    def resources(self) -> Sequence[Resource]: ...


class LeaseValidator(Protocol):
    """The members of `lessor.Client` that a guard uses."""

    @property
    def namespace(self) -> str: ...

    def validate(self, token: int) -> HeldLease | None: ...


def check_validator(client: object) -> None:
    """Raise `BadRequest` unless `client` is a blocking client."""
    method = getattr(client, "validate", None)
    if method is None or inspect.iscoroutinefunction(method):
        got = type(client).__name__ if method is None else "an asyncio client"
        raise BadRequest(f"confirm_with must be a blocking client from lessor.connect(), got {got}")


def confirm(client: LeaseValidator, name: Name, token: int, newest: int) -> None:
    """Check that the token is held and covers `name` in the client's namespace. `newest` is only used in the error.

    Raises:
        TokenNotHeld: the token is not held, or does not cover the name.
        GuardBusy: the service could not be queried.
    """
    try:
        lease = client.validate(token)
    except LessorError as error:
        # The client's error may be indefinite, but the guarded write definitely has no effect (P9).
        raise GuardBusy(f"could not confirm token {token} for {name!r}: {error}") from error
    lock = name.removeprefix(namespace_prefix(client.namespace)) if isinstance(name, str) else name
    if lease is None:
        reason = "is not held: its lease has ended, never existed, or is not visible to the guard's client"
    elif lease.namespace != client.namespace:
        reason = f"belongs to namespace {lease.namespace!r}, but the guard's client uses {client.namespace!r}"
    elif any(_is_exclusive_lock_on(resource, lock) for resource in lease.resources):
        return
    else:
        held = ", ".join(map(_describe, lease.resources))
        reason = f"was granted for {held}, which is not an exclusive lock on {lock!r}{_suggest_path(lease, lock)}"
    raise TokenNotHeld(to_row_name(name), token, newest, reason)


def to_row_name(name: object) -> str:
    """Join a path with slashes, like `Lease.name`. Raise `BadRequest` if `name` is neither a string nor a path."""
    if isinstance(name, str):
        return name
    if not isinstance(name, tuple):
        raise BadRequest(f"name must be a string, or a tuple of strings for a path, got {type(name).__name__}")
    for segment in name:
        if not isinstance(segment, str):
            raise BadRequest(f"each segment of a path must be a string, got {segment!r:.80}; pass the lease's `path`")
    return "/".join(name)


def _suggest_path(lease: HeldLease, lock: Name) -> str:
    """Return a hint if `lock` is a string that spells a path that the lease covers."""
    if isinstance(lock, str):
        path = tuple(lock.removeprefix("/").split("/"))
        if any(_is_exclusive_lock_on(resource, path) for resource in lease.resources):
            return f"; a string is not split at slashes, so pass {path!r} if you mean that path"
    return ""


def _is_exclusive_lock_on(resource: Resource, lock: Name) -> bool:
    if isinstance(lock, tuple):
        return covers(resource, Resource(lock, WRITE))
    # A string may be a plain name or a joined path. It is never split, because a lock on "users" does not exclude the
    # holder of the plain name "users/42".
    return resource.mode == WRITE and (
        not resource.path or escape_marker("/".join(resource.path)) == escape_marker(lock)
    )


def _describe(resource: Resource) -> str:
    return f"{format_name(resource.path)} ({'exclusive' if resource.mode == WRITE else 'shared'})"
