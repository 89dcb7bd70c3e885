"""The claim of `once`, and the check of its work. `completion` marks that work as done."""

import logging
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import replace
from typing import TypeVar

from ...core.errors import BadRequest
from ...core.wire.commands import Claim
from ..warnings import warn_caller
from .acquire_options import AcquireOptions
from .functions import ensure_finished

log = logging.getLogger("lessor.client.lock")

L = TypeVar("L")
T = TypeVar("T")

_transactions: ContextVar[dict[Callable[[], bool], None]] = ContextVar("lessor_once_transactions")
"""For each transaction that the work in progress has locked, a test of whether it is still open."""


class OnceOptions(AcquireOptions[L]):
    """Asks for a lease that can become a mark. A field in the base class would change the pickles of all locks."""

    def __init__(self, options: AcquireOptions[L], keep_ms: int) -> None:
        super().__init__(*[getattr(options, name) for name in options.__match_args__])
        self.keep_ms = keep_ms

    def to_claim(self, namespace: str, default_holder: str, task_id: int = 0) -> Claim:
        return replace(super().to_claim(namespace, default_holder, task_id), mark_ms=self.keep_ms, once=True)


def ensure_done(function: Callable[..., object], result: T) -> T:
    """Like `ensure_finished`, but stricter. A lock may guard only the start of some work; a mark says it succeeded."""
    if isinstance(result, BaseException):  # as from Celery's `retry(throw=False)`
        raise BadRequest(
            f"a function under once returned a {type(result).__name__}, so it is not marked as done; raise it instead"
        )
    if isinstance(result, map | filter) or hasattr(type(result), "add_done_callback"):
        raise BadRequest(
            f"a function under once returned a {type(result).__name__}, whose work may yet fail, so it is not marked "
            "as done; wait for it or consume it inside the function"
        )
    return ensure_finished(function, result)


def report_transaction(is_open: Callable[[], bool]) -> None:
    """Tell the enclosing call of `once`, if there is one, that its work has locked a transaction."""
    if (transactions := _transactions.get(None)) is not None:
        for earlier in reversed(list(transactions)):  # a long job must not keep one for each batch
            if earlier():
                break  # a transaction may lock thousands of names, and reports each
            transactions.pop(earlier, None)
        transactions[is_open] = None


class TransactionWatch:
    """Warns if its block succeeds while a transaction that it has locked can still be rolled back.

    It is a class because `contextmanager` modifies the work's exception, which may be a frozen dataclass.
    """

    def __enter__(self) -> None:
        self._transactions: dict[Callable[[], bool], None] = {}
        self._token = _transactions.set(self._transactions)

    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        with suppress(ValueError):  # an abandoned coroutine is closed in another context
            _transactions.reset(self._token)
        if exc_type is None and True in [is_open() for is_open in list(self._transactions)]:
            try:
                warn_caller(
                    "a function under once has returned while a transaction that it locked is still open, so a "
                    "rollback would undo work that is marked as done; begin and commit the transaction inside the "
                    "function"
                )
            except RuntimeWarning as warning:  # warnings are errors, and this one would cause that very rollback
                log.warning("%s", warning)
