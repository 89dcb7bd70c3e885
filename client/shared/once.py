"""The claim of `once`, and the check of its work. `completion` marks that work as done."""

import logging
from collections.abc import Callable
from dataclasses import replace
from typing import TypeVar

from ...core.errors import BadRequest
from ...core.wire.commands import Claim
from .acquire_options import AcquireOptions
from .functions import ensure_finished

log = logging.getLogger("lessor.client.lock")

L = TypeVar("L")
T = TypeVar("T")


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
