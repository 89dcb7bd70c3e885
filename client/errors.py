"""Client errors. Each reports whether the request may have taken effect; a refusal is always definite (P9)."""

from dataclasses import replace
from typing import Final, TypeVar

from ..core.errors import BadRequest, LessorError
from ..core.wire import results
from ..core.wire.compat import as_first_release
from ..core.wire.reasons import in_words
from ..core.wire.results import ChainLink, Failed, Result
from .states import Loss

__all__ = [
    "AcquireCancelled",
    "AcquireTimeout",
    "BadRequest",
    "ClientClosed",
    "KeyRefused",
    "LeaseLost",
    "LessorError",
    "LockMisused",
    "ServiceBusy",
    "Unavailable",
]

T = TypeVar("T")


class AcquireTimeout(LessorError, TimeoutError):
    """The lease was not granted in time.

    Definite (`indefinite` False): the claim was withdrawn, and the lease is certainly not held. Indefinite: the service
    could not be reached to withdraw the claim. The client keeps trying in the background, and the claim ends by itself
    when its timeout and then its ttl have passed.
    """

    def __init__(self, text: str, *, indefinite: bool = False) -> None:
        super().__init__(text)
        self.indefinite = indefinite


class AcquireCancelled(LessorError):
    """The wait was ended by the lock's `cancel`. `indefinite` is as in AcquireTimeout."""

    def __init__(self, text: str, *, indefinite: bool = False) -> None:
        super().__init__(text)
        self.indefinite = indefinite


class LockMisused(BadRequest, RuntimeError):
    """A lock is released that is not acquired, or acquired again by whoever holds it and would wait forever.

    It is a RuntimeError, as `threading` raises.
    """


class Unavailable(LessorError, ConnectionError):
    """No answer came in time. Indefinite: the request was sent, so it may have taken effect, or may still do so."""

    def __init__(self, text: str, *, indefinite: bool) -> None:
        super().__init__(text)
        self.indefinite = indefinite


class KeyRefused(Unavailable):
    """No node accepts this client because of its key, or because it has none. The message says why."""


class ServiceBusy(LessorError):
    """A limit of the service's state is reached; nothing was changed."""


class LeaseLost(LessorError):
    """The lease is not held any more. The message gives the reason, and `loss` its kind (None: it was released)."""

    def __init__(self, text: str, loss: Loss | None = None) -> None:
        super().__init__(text)
        self.loss = loss


class ClientClosed(LessorError):
    """The client was closed. `indefinite` says whether its request may have taken effect, or may still do so."""

    def __init__(self, text: str, *, indefinite: bool = False) -> None:
        super().__init__(text)
        self.indefinite = indefinite


class Refused(LessorError):
    """The service refused the request and changed nothing. Repeating it helps only after something else has changed."""


class NotHeldError(Refused):
    """The lease is not held: it was released, has ended, or never existed (Juju's ErrNotHeld)."""


class NoSuchNamespace(Refused):
    """The namespace was not created."""


class NamespaceExists(Refused):
    """The namespace exists already."""


class NamespaceInUse(Refused):
    """The namespace is not empty; force would empty it."""


class NoSuchSemaphore(Refused):
    """The semaphore was not created (YDB's NOT_FOUND)."""


class SemaphoreExists(Refused):
    """The semaphore exists already (YDB's ALREADY_EXISTS)."""


class SemaphoreInUse(Refused):
    """The semaphore is held or waited for, or its name is used without a semaphore (YDB's PRECONDITION_FAILED)."""


class LimitDiffers(Refused):
    """The semaphore has another limit than the claim gives, or was created with a limit of its own."""


class CannotGrow(Refused):
    """A claim can be made smaller, never larger."""


class NotCovered(Refused):
    """The lease does not cover this path with a claim to write."""


class NotAllowed(Refused):
    """The key of this client does not have the right for this."""


class SessionStolen(Refused):
    """The session was taken over by another client."""


class SessionExpired(Refused):
    """The session of the ticket has ended: connect without it. What it held was released, or ends with its ttl."""


class WrongKey(Refused):
    """The session was opened with another key (YDB's protection key)."""


class OutOfSequence(Refused):
    """Another client has attached the session after this one."""


class VersionConflict(Refused):
    """The register has another version than expected: `version`, 0 for none."""

    def __init__(self, version: int) -> None:
        super().__init__(f"the register has version {version}" if version else "there is no such register")
        self.version = version


class TransactionDeclined(Refused):
    """A check did not hold, or a step was impossible: nothing was carried out.

    `part` is "check" or "step", and `index` says which one, from 0.
    """

    def __init__(self, part: str, index: int, reason: str) -> None:
        super().__init__(f"{part} {index}: {reason}")
        self.part = part
        self.index = index
        self.reason = reason


class DeadlockDetected(Refused):
    """The claim was not queued: with it, everybody in `circle` would wait for each other.

    Each link says who holds which path under which token (0: it waits itself). The last link is this client's. If the
    circle is too long, `left_out` says how many links before the first are missing.
    """

    def __init__(self, circle: tuple[ChainLink, ...], left_out: int = 0) -> None:
        links = [f"{'/'.join(link.path)!r} of {link.holder}" for link in circle]
        links[:0] = [f"{left_out} more"] if left_out else []
        super().__init__(f"this would wait for ever: {' <- '.join(links)}")
        self.circle = circle
        self.left_out = left_out


_ERRORS: Final[dict[str, type[LessorError]]] = {
    results.SESSION_STOLEN: SessionStolen,
    results.SESSION_EXPIRED: SessionExpired,
    results.WRONG_KEY: WrongKey,
    results.OUT_OF_SEQUENCE: OutOfSequence,
    results.NO_TTL: BadRequest,
    results.TTL_TOO_LONG: BadRequest,
    results.COUNT_TOO_LARGE: BadRequest,
    results.BAD_CONFIG: BadRequest,
    results.NO_SUCH_NAMESPACE: NoSuchNamespace,
    results.NAMESPACE_EXISTS: NamespaceExists,
    results.NAMESPACE_IN_USE: NamespaceInUse,
    results.NO_SUCH_SEMAPHORE: NoSuchSemaphore,
    results.SEMAPHORE_EXISTS: SemaphoreExists,
    results.SEMAPHORE_IN_USE: SemaphoreInUse,
    results.LIMIT_DIFFERS: LimitDiffers,
    results.CANNOT_GROW: CannotGrow,
    results.NOT_COVERED: NotCovered,
    results.NOT_ALLOWED: NotAllowed,
}


def refusal(failed: Failed, *, doubtful: bool = False) -> LessorError:
    """Return the error for a failure; `doubtful`: an earlier sending of the request may have had its effect."""
    text = in_words(failed)
    return Unavailable(text, indefinite=True) if doubtful else _ERRORS.get(failed.code, ServiceBusy)(text)


_WITHOUT_TEXTS: Final = (results.ClaimStatus, results.Released, results.Renewed)
"""The most frequent results, which need not go through the cases below."""


def readable(result: Result) -> Result:
    """Return a result with the English texts that people read in it, also if the service told only codes."""
    if type(result) in _WITHOUT_TEXTS:
        return result
    match result:
        case results.Denied() | results.Declined() | results.ClaimPage():
            return as_first_release(result)
        case results.EventPage(events):
            return replace(result, events=tuple([replace(event, why=in_words(event)) for event in events]))
        case _:
            return result


def check_result(result: object) -> None:
    """Raise the matching error if the result is a refusal."""
    match result:
        case results.NotHeld():
            raise NotHeldError("the grant is not held: it was released, has ended, or never was")
        case results.VersionDiffers(version):
            raise VersionConflict(version)
        case results.Declined(part, index, reason):
            raise TransactionDeclined(part, index, reason)
        case results.DeadlockDetected(circle, left_out):
            raise DeadlockDetected(circle, left_out)
        case Failed():
            raise refusal(result)
        case _:
            pass


def expect(result: object, result_type: type[T]) -> T:
    """Return the result if it has the expected type; otherwise raise the matching error."""
    if isinstance(result, result_type):
        return result
    check_result(result)
    raise to_error(result)


def to_error(result: object) -> LessorError:
    """Return an error unchanged, or wrap a result that does not match its request."""
    if isinstance(result, LessorError):
        return result
    return Unavailable(f"unexpected response from the service: {result!r:.80}", indefinite=True)
