"""The requests of `once`: the claim before the work, and the release that marks the work as done."""

import logging
from collections.abc import Callable
from dataclasses import replace
from typing import TypeVar

from ...core.errors import LessorError
from ...core.text import format_name
from ...core.wire.commands import Claim
from ...core.wire.results import Released
from ..runtime.engine_log import log_from_engine
from ..sansio.protocol import Protocol
from ..sansio.records import LeaseRecord
from .acquire_options import AcquireOptions

log = logging.getLogger("lessor.client.lock")

L = TypeVar("L")


class OnceOptions(AcquireOptions[L]):
    """Asks for a lease that can become a mark. A field in the base class would change the pickles of all locks."""

    def __init__(self, options: AcquireOptions[L], keep_ms: int) -> None:
        super().__init__(*[getattr(options, name) for name in options.__match_args__])
        self.keep_ms = keep_ms

    def to_claim(self, namespace: str, default_holder: str, task_id: int = 0) -> Claim:
        return replace(super().to_claim(namespace, default_holder, task_id), mark_ms=self.keep_ms, once=True)


def release_as_done(protocol: Protocol, record: LeaseRecord, keep_ms: int, *, on_done: Callable[[], None]) -> None:
    """Turn a lease into its mark or, if the service has already ended the lease, mark the name separately.

    Neither request has a deadline, so they outlast both an outage and a caller that stops waiting.
    """

    def on_released(result: object) -> None:
        if isinstance(result, Released):
            on_done()
        else:
            claim = Claim(record.namespace, record.resources, record.holder, b"", 0, 0, detached=False, mark_ms=keep_ms)
            protocol.acquire(claim, on_done=on_marked)

    def on_marked(result: object) -> None:
        if isinstance(result, LessorError):  # a denial is no news: a duplicate has got there first
            message = "the work for %s has succeeded, but may not be marked as done, so a duplicate can repeat it: %s"
            log_from_engine(log, logging.WARNING, message, format_name(record.path), result)
        on_done()

    protocol.release(record, on_done=on_released)
