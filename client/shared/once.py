"""The requests of `once`: the claim before the work, and the release that marks the work as done."""

import logging
from collections.abc import Callable
from dataclasses import replace
from typing import TypeVar

from ...core.errors import BadRequest, LessorError
from ...core.text import format_name
from ...core.wire.commands import FOREVER, Claim
from ...core.wire.results import Denied, Released
from ..runtime.engine_log import log_from_engine
from ..sansio.protocol import Protocol
from ..sansio.records import LeaseRecord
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


def release_as_done(protocol: Protocol, record: LeaseRecord, keep_ms: int, *, on_done: Callable[[], None]) -> None:
    """Turn a lease into its mark or, if the service has already ended the lease, mark the name separately.

    No request has a deadline, so they outlast both an outage and a caller that stops waiting.
    """
    mark = Claim(record.namespace, record.resources, record.holder, b"", 0, 0, detached=False, mark_ms=keep_ms)

    def on_released(result: object) -> None:
        if isinstance(result, Released):
            on_done()
        else:
            protocol.acquire(mark, on_done=on_marked)

    def on_marked(result: object) -> None:
        if isinstance(result, Denied):  # a duplicate has taken over, but it may fail
            protocol.acquire(replace(mark, ttl_ms=record.ttl_ms, wait_ms=FOREVER, once=True), on_done=on_turn)
        warn_if_failed(result)
        on_done()

    def on_turn(result: object) -> None:
        if isinstance(result, LeaseRecord):
            result.is_done = True
            protocol.release(result, on_done=warn_if_failed)
        warn_if_failed(result)

    def warn_if_failed(result: object) -> None:
        if isinstance(result, LessorError):
            message = "the work for %s has succeeded, but may not be marked as done, so a duplicate can repeat it: %s"
            log_from_engine(log, logging.WARNING, message, format_name(record.path), result)

    protocol.release(record, on_done=on_released)
