"""Declares which rights each client message requires, and on what. Undeclared messages are rejected.

Operations are authorized as the log is applied, because only the state can resolve a token or a claim number. A new
requirement must therefore name the state version that introduces it. All other messages are authorized by the node that
receives them.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Protocol

from .value import value
from .wire import versions
from .wire.access import ALL_NAMESPACES, Allow, Grant, ListKeys, Revoke, Right
from .wire.commands import (
    Adopt,
    AlterNamespace,
    Amend,
    AttachSession,
    Break,
    Cancel,
    Claim,
    CloseSession,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    Describe,
    DescribeNamespace,
    DropNamespace,
    EndSession,
    EraseRegister,
    GetRegister,
    HeldBy,
    KeepAlive,
    ListClaims,
    ListRecords,
    OpenSession,
    Pin,
    Ping,
    PurgeRegisters,
    PutRegister,
    ReadEvents,
    RegisterIs,
    Release,
    Renew,
    ResizeSemaphore,
    TokenHeld,
    Transact,
    Unheld,
    Unpin,
    UpdateSemaphore,
    Validate,
)
from .wire.requests import (
    Announce,
    ChangeMember,
    FetchBackup,
    InitCluster,
    Request,
    StatusRequest,
    TransferLeadership,
)
from .wire.resources import Mode, Resource, covers


@value
class Requirement:
    """A right required from state version `since`. With `anywhere`, a grant on any path in the namespace will do."""

    right: Right
    namespace: str
    path: tuple[str, ...] = ()
    anywhere: bool = False
    since: int = versions.ACCESS_CONTROL


UNDECLARED: Final = Requirement(Right.OPERATE, ALL_NAMESPACES, since=versions.FIRST)
"""The requirement of an undeclared message. No grant satisfies it."""


class ClaimLike(Protocol):
    """A claim, either as a command or as a stored record."""

    @property
    def namespace(self) -> str: ...

    @property
    def resources(self) -> tuple[Resource, ...]: ...


class Lookup:
    """Resolves the tokens and numbers in an operation. This base class behaves like an empty state."""

    session = 0
    """The session that the operation was sent in."""

    def lease(self, _token: int, /) -> Iterable[ClaimLike]:
        """Return the claim that holds the token, if any."""
        return ()

    def claim(self, _number: int, /) -> Iterable[ClaimLike]:
        """Return the claim with this number, if any."""
        return ()

    def claims_on(self, _namespace: str, _path: tuple[str, ...], /) -> Iterable[ClaimLike]:
        """Return the claims on exactly this path."""
        return ()

    def claims_of(self, _session: int, /) -> Iterable[ClaimLike]:
        """Return the session's claims."""
        return ()

    def foreign_claims(self, _session: int, _among: Sequence[int] | None = None, /) -> Iterable[ClaimLike]:
        """Return other keys' claims in a session that another key opened, optionally only those in `_among`."""
        return ()

    def namespace_of(self, _session: int, /) -> Iterable[str]:
        """Return the session's namespace, if the session is open."""
        return ()


NO_STATE: Final = Lookup()

Declaration = Callable[[Any, Lookup], Iterable[Requirement]]
"""Computes the requirements of a message."""


def is_satisfied(grants: Sequence[Grant], requirement: Requirement) -> bool:
    return any(
        grant.right >= requirement.right
        and grant.namespace in (ALL_NAMESPACES, requirement.namespace)
        and (requirement.anywhere or requirement.path[: len(grant.path)] == grant.path)
        for grant in grants
    )


def list_requirements(message: object, lookup: Lookup = NO_STATE) -> Iterable[Requirement]:
    declaration = DECLARATIONS.get(type(message))
    return (UNDECLARED,) if declaration is None else declaration(message, lookup)


def find_unmet_requirement(
    grants: Sequence[Grant], message: object, lookup: Lookup = NO_STATE, version: int = versions.LATEST
) -> Requirement | None:
    """Return the first requirement that the grants do not satisfy under this state version, or None."""
    for requirement in list_requirements(message, lookup):
        if requirement is UNDECLARED or (requirement.since <= version and not is_satisfied(grants, requirement)):
            return requirement
    return None


def _on_claims(
    right: Right, claims: Iterable[ClaimLike], since: int = versions.ACCESS_CONTROL
) -> Iterator[Requirement]:
    """Require `right` on every path of the claims. An observing claim holds nothing, so SEE replaces HOLD for it."""
    for claim in claims:
        for resource in claim.resources:
            observes = right == Right.HOLD and resource.mode == Mode.OBSERVE
            yield Requirement(Right.SEE if observes else right, claim.namespace, resource.path, since=since)


def _on_path(right: Right) -> Declaration:
    return lambda operation, _: (Requirement(right, operation.namespace, operation.path),)


def _on_namespace(right: Right) -> Declaration:
    return lambda operation, _: (Requirement(right, operation.name),)


def _on_lease(right: Right) -> Declaration:
    return lambda operation, lookup: _on_claims(right, lookup.lease(operation.token))


def _in_session(
    right: Right, lookup: Lookup, session: int, among: Sequence[int] | None = None
) -> Iterator[Requirement]:
    """A key may always renew or release its own claims. A ticket for another key's session confers no rights."""
    return _on_claims(right, lookup.foreign_claims(session, among), versions.INDIRECT_RIGHTS)


def _open_session(operation: OpenSession, _: Lookup) -> Iterator[Requirement]:
    yield Requirement(Right.SEE, operation.namespace, anywhere=True)


def _attach_session(operation: AttachSession, lookup: Lookup) -> Iterator[Requirement]:
    for namespace in lookup.namespace_of(operation.session):
        yield Requirement(Right.SEE, namespace, anywhere=True, since=versions.INDIRECT_RIGHTS)
    yield from _in_session(Right.HOLD, lookup, operation.session)


def _end_session(operation: EndSession, lookup: Lookup) -> Iterator[Requirement]:
    """Ending a session breaks its leases, which may be in other namespaces than the session itself."""
    for namespace in lookup.namespace_of(operation.session):
        yield Requirement(Right.MANAGE, namespace)
    yield from _on_claims(Right.MANAGE, lookup.claims_of(operation.session), versions.INDIRECT_RIGHTS)


def _write_register(operation: PutRegister | EraseRegister, lookup: Lookup) -> Iterator[Requirement]:
    """Require HOLD on the lease's path too: tokens are guessable, and its holder relies on being the only writer."""
    namespace, path = operation.namespace, operation.path
    yield Requirement(Right.HOLD, namespace, path)
    for claim in lookup.lease(operation.token):
        for resource in claim.resources:
            if claim.namespace == namespace and covers(resource, Resource(path)):
                yield Requirement(Right.HOLD, namespace, resource.path, since=versions.INDIRECT_RIGHTS)


def _delete_semaphore(operation: DeleteSemaphore, lookup: Lookup) -> Iterator[Requirement]:
    """A forced delete breaks the semaphore's leases, which may hold other paths as well."""
    yield Requirement(Right.MANAGE, operation.namespace, operation.path)
    if operation.force:
        claims = lookup.claims_on(operation.namespace, operation.path)
        yield from _on_claims(Right.MANAGE, claims, versions.INDIRECT_RIGHTS)


def _with_data(data: bytes, claims: Iterable[ClaimLike], since: int) -> Iterator[Requirement]:
    """Storing data always requires HOLD, even for a claim that only observes."""
    for claim in claims:
        yield from _on_claims(Right.HOLD, (claim,), since)
        if data:
            yield Requirement(Right.HOLD, claim.namespace, claim.resources[0].path, since=versions.INDIRECT_RIGHTS)


def _pin(operation: Pin, lookup: Lookup) -> Iterator[Requirement]:
    """A pin keeps the leases on its path from expiring, and they may hold other paths as well."""
    yield Requirement(Right.MANAGE, operation.namespace, operation.path)
    claims = lookup.claims_on(operation.namespace, operation.path)
    yield from _on_claims(Right.MANAGE, claims, versions.INDIRECT_RIGHTS)


def _transact(operation: Transact, lookup: Lookup) -> Iterator[Requirement]:
    for part in (*operation.checks, *operation.steps):
        yield from list_requirements(part, lookup)


def _operate(_message: object, _lookup: Lookup) -> Iterable[Requirement]:
    return (Requirement(Right.OPERATE, ALL_NAMESPACES),)


def _any_key(_message: object, _lookup: Lookup) -> Iterable[Requirement]:
    return ()


DECLARATIONS: Final[dict[type, Declaration]] = {
    # messages to a node
    Request: _any_key,  # its operation is authorized when the log is applied
    Announce: _any_key,
    StatusRequest: _any_key,
    TransferLeadership: _operate,
    ChangeMember: _operate,
    InitCluster: _operate,
    FetchBackup: _operate,
    # sessions
    OpenSession: _open_session,
    AttachSession: _attach_session,
    CloseSession: lambda _, lookup: _in_session(Right.HOLD, lookup, lookup.session),
    EndSession: _end_session,
    Ping: lambda ping, lookup: _in_session(Right.SEE, lookup, lookup.session, ping.claims),
    KeepAlive: _any_key,  # merged by the gateway from pings without claims
    # claims
    Claim: lambda claim, _: _with_data(claim.data, (claim,), versions.ACCESS_CONTROL),
    Cancel: lambda cancel, lookup: _in_session(Right.HOLD, lookup, lookup.session, (cancel.claim,)),
    Amend: lambda amend, lookup: _with_data(amend.data, lookup.claim(amend.claim), versions.INDIRECT_RIGHTS),
    Renew: _on_lease(Right.HOLD),
    Release: _on_lease(Right.HOLD),
    Adopt: _on_lease(Right.HOLD),
    Break: _on_lease(Right.MANAGE),
    # semaphores, pins and namespaces
    CreateSemaphore: _on_path(Right.MANAGE),
    UpdateSemaphore: _on_path(Right.MANAGE),
    ResizeSemaphore: _on_path(Right.MANAGE),
    DeleteSemaphore: _delete_semaphore,
    Pin: _pin,
    Unpin: _on_path(Right.MANAGE),
    CreateNamespace: _on_namespace(Right.MANAGE),
    AlterNamespace: _on_namespace(Right.MANAGE),
    DropNamespace: _on_namespace(Right.MANAGE),
    # registers and transactions
    PutRegister: _write_register,
    EraseRegister: _write_register,
    PurgeRegisters: _on_path(Right.MANAGE),
    Transact: _transact,
    HeldBy: _on_path(Right.SEE),
    TokenHeld: _on_lease(Right.SEE),
    Unheld: _on_path(Right.SEE),
    RegisterIs: _on_path(Right.SEE),
    # queries
    Describe: _on_path(Right.SEE),
    GetRegister: _on_path(Right.SEE),
    DescribeNamespace: _on_namespace(Right.SEE),
    # queries whose results are filtered by what the key may see
    Validate: _any_key,
    ListClaims: _any_key,
    ListRecords: _any_key,
    ReadEvents: _any_key,
    # keys
    Allow: _operate,
    Revoke: _operate,
    ListKeys: _operate,
}
