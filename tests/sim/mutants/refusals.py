"""Mutants that draw the wrong conclusion from the refusal of a release."""

from collections.abc import Iterator
from typing import Any
from unittest import mock

from lessor.client.sansio import held_leases, losses
from lessor.client.sansio.held_leases import HeldLeases
from lessor.core.wire.codec import INT_MAX
from lessor.core.wire.results import NotHeld

from ..checkers.p8_refused_releases import RefusedReleases
from ..full_model import mutants as full_model
from ..replacement import NEW
from .registry import _mutant, _replacing

LOSSY: dict[str, Any] = {
    "nodes": 1,
    "clients": 3,
    "names": 3,
    "duration_ms": 3000,
    "think_ms": 60,
    "hold_ms": 150,
    "try_share": 0.7,
    "request_timeout_ms": 4000,
    "loss": 0.2,
    "fault_every_ms": 0,
    "ticket_share": 0,
    "older_copy": 0,
    "limits": (),
}
"""Worlds in which notices, releases and their responses are often lost."""

BREAKS = LOSSY | {"wide": 197, "ttls_ms": (2500,), "session_timeout_ms": 2000}
"""With a workload that often breaks leases and ends sessions."""

SHORT_LEASES = LOSSY | {"ttls_ms": (300,), "session_timeout_ms": 6000}

SHORT_SESSIONS = LOSSY | {"ttls_ms": (6000,), "session_timeout_ms": 500, "fault_every_ms": 100, "stall_client": 30}
"""Worlds in which leases outlive the sessions of their paused holders."""


# --- silent losses ---------------------------------------------------------------------------------------------------


@full_model._mutant("the refusal of a release is ignored", RefusedReleases, 40, changes=BREAKS)
def _refusal_ignored() -> Iterator[None]:
    with mock.patch.object(HeldLeases, "_check_refusal", return_value=None):
        yield


@full_model._mutant("a notice that arrives during a release is ignored", RefusedReleases, 100, changes=BREAKS)
def _late_notice_ignored() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def find(requests: Any, release: Any, session: Any, _account: Any, *rest: Any, **options: Any) -> Any:
            return original(requests, release, session, NotHeld(), *rest, **options)

        return find

    with _replacing(held_leases, "find_loss", wrap):
        yield


@full_model._mutant(
    "a holder that was paused for longer than its session is never told",
    RefusedReleases,
    100,
    changes=BREAKS | SHORT_SESSIONS | {"hold_ms": 800, "loss": 0},
)
def _long_pause_hides_loss() -> Iterator[None]:
    with mock.patch.object(losses, "_may_have_run", lambda _requests, release, _session: release.outcome_unknown):
        yield


# --- false losses ----------------------------------------------------------------------------------------------------


@_mutant("every refusal of a release is a loss", RefusedReleases, 20, changes=SHORT_LEASES)
def _every_refusal_is_loss() -> Iterator[None]:
    def find(_requests: Any, _release: Any, _session: Any, account: Any, *_: Any, **__: Any) -> Any:
        return losses.classify_loss(account)

    with mock.patch.object(held_leases, "find_loss", find):
        yield


@_mutant("an expiry during a delayed release is a loss", RefusedReleases, 20, changes=SHORT_LEASES)
def _expiry_after_work_is_loss() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def find(requests: Any, release: Any, session: Any, account: Any, _expires_at_ms: int, **options: Any) -> Any:
            return original(requests, release, session, account, INT_MAX, **options)

        return find

    with _replacing(held_leases, "find_loss", wrap):
        yield


@_mutant("a release that ran in an expired session is a loss", RefusedReleases, 100, changes=SHORT_SESSIONS)
def _earlier_copy_is_loss() -> Iterator[None]:
    with mock.patch.object(losses, "_may_have_run", return_value=False):
        yield


@_mutant(
    "a release in an overdue session is assumed not to have run, however late its response",
    RefusedReleases,
    400,
    changes=SHORT_SESSIONS | {"loss": 0.4},
)
def _overdue_session_trusted() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def may_have_run(requests: Any, release: Any, session: Any) -> bool:
            with mock.patch.object(requests.timers, "now_ms", release.started_ms):
                return bool(original(requests, release, session))

        return may_have_run

    with _replacing(losses, "_may_have_run", wrap):
        yield


@_mutant(
    "the refusal of a release by a new cluster is a loss",
    RefusedReleases,
    40,
    changes=BREAKS | {"wide": 0, "replaced": NEW},
)
def _new_cluster_reveals_loss() -> Iterator[None]:
    with mock.patch.object(HeldLeases, "on_cluster_replaced", return_value=None):
        yield


@_mutant(
    "a release that another request of its client has overtaken is a loss",
    RefusedReleases,
    40,
    changes=BREAKS | {"wide": 0, "ticket_share": 0.3},
)
def _own_request_is_loss() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        return lambda *arguments, **_: original(*arguments, has_rival=False)

    with _replacing(held_leases, "find_loss", wrap):
        yield
