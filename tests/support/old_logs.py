"""What the logs of earlier state versions can contain, for tests that generate such logs."""

from dataclasses import replace
from typing import Any, Final

from lessor.core.wire import access, inspection
from lessor.core.wire import commands as c
from lessor.core.wire import versions as v
from lessor.core.wire.names import is_printable
from lessor.core.wire.resources import ALL_FREE
from lessor.core.wire.traits import SCANS, TRAITS

INSPECTIONS: Final = tuple(kind for kind in SCANS if TRAITS[kind].since == v.INSPECTION)

OPTIONAL_FIELDS: Final[dict[type, dict[str, int]]] = {
    c.Claim: {"confirm_above_ms": v.CONFIRMED_GRANTS},
    c.Renew: {"session": v.HOLDER_IDENTITY, "attach": v.HOLDER_IDENTITY},
    c.Release: {"session": v.HOLDER_IDENTITY, "attach": v.HOLDER_IDENTITY, "loss": v.REPORTED_LOSSES},
    c.Cancel: {"loss": v.REPORTED_LOSSES},
    c.Amend: {"session": v.HOLDER_WRITES, "attach": v.HOLDER_WRITES},
    c.PutRegister: {"session": v.HOLDER_WRITES, "attach": v.HOLDER_WRITES},
    c.EraseRegister: {"session": v.HOLDER_WRITES, "attach": v.HOLDER_WRITES},
}
"""The fields that were added to a command, with their state versions. An unused one is 0 or empty."""


def downgrade(operation: c.Operation, version: int) -> c.Operation:
    """Return an operation without the optional fields that were introduced after a state version."""
    changes: dict[str, Any]
    if type(operation) is c.Transact:
        changes = {"steps": tuple([downgrade(step, version) for step in operation.steps])}
    else:
        newer = [name for name, since in OPTIONAL_FIELDS.get(type(operation), {}).items() if since > version]
        changes = {name: type(getattr(operation, name))() for name in newer}
    return replace(operation, **changes)


def _has_unicode_name(operation: Any) -> bool:
    match operation:
        case c.Transact(checks, steps):
            return any(map(_has_unicode_name, (*checks, *steps)))
        case c.Claim(resources=parts) | access.Allow(grants=parts) | access.Revoke(grants=parts):
            return any(map(_has_unicode_name, parts))
        case _:
            return not all(map(is_printable, getattr(operation, "path", ())))


def required_version(operation: c.Operation, *, restricted: bool) -> int:
    """Return the lowest state version whose log may contain this operation. `restricted` is as in `Command`."""
    version = max(
        TRAITS[type(operation)].since,
        *[since for name, since in OPTIONAL_FIELDS.get(type(operation), {}).items() if getattr(operation, name)],
        v.ACCESS_CONTROL if restricted else v.FIRST,
        v.UNICODE_NAMES if _has_unicode_name(operation) else v.FIRST,
    )
    match operation:
        case c.Transact(_, steps):
            return max([version, *[required_version(step, restricted=restricted) for step in steps]])
        case access.Allow(bytes_max=bytes_max) if bytes_max != access.UNCHANGED:
            return max(version, v.BYTE_QUOTAS)
        case c.Amend() | c.EndSession() | c.DeleteSemaphore(force=True) if restricted:  # may affect others' leases
            return max(version, v.INDIRECT_RIGHTS)
        case c.Claim(any_of=True):
            return max(version, v.POOL_CLAIMS)
        case c.Claim(mark_ms=mark_ms, once=once) if mark_ms or once:
            return max(version, v.MARKS)
        case c.Release(done=True):
            return max(version, v.MARKS)
        case c.Claim(resources=resources) if resources and resources[0].count == ALL_FREE:
            return max(version, v.RESIZABLE_SEMAPHORES)
        case inspection.Search(users_only=True):
            return max(version, v.USERS_ONLY_SEARCHES)
        case _:
            return version
