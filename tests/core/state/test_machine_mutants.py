"""Mutation tests: the random histories must catch each of these known lease service bugs."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from itertools import product
from typing import Any
from unittest import mock

import pytest

from lessor.core import limits
from lessor.core.state.commands.claims import ClaimCommands
from lessor.core.state.commands.endings import Endings
from lessor.core.state.context import Context
from lessor.core.state.history.events import History
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence import loading
from lessor.core.state.tables.claims import Claims
from lessor.core.state.tables.pins import Pins
from lessor.core.state.tables.queues import Queues
from lessor.core.state.tables.sessions import Session, Sessions
from lessor.core.state.tables.tombstones import Tombstones
from lessor.core.state.waiters.scheduler import Scheduler
from lessor.core.wire import versions
from lessor.core.wire.entries import Lead
from lessor.core.wire.resources import Mode

from ...sim.swarm import MUTANTS as SIMULATOR_MUTANTS
from ...support.model.history_checks import find_failure, run_with_model, run_with_restored_nodes
from ...support.model.history_generator import HistoryGenerator

pytestmark = pytest.mark.mutants

Around = Callable[..., Any]
"""A method wrapper, called with the original method and its arguments."""

MUTANTS: dict[str, tuple[type, str, Around]] = {}

SIMULATOR_MUTANT_NAMES = (
    "retry_applied_twice",
    "release_by_name",
    "expiry_of_a_renewed_lease",
    "stragglers_applied",
    "prefix_below_missed",
    "count_over_the_limit",
    "observer_not_woken",
    "deadlock_not_found",
    "wrong_key_accepted",
    "old_owner_served",
    "written_under_an_old_token",
    "checks_ignored",
    "claim_that_grows",
    "renewal_that_shortens",
    "no_grace",
)
"""Mutants from tests/sim that the histories must catch as well."""


def patches(cls: type, method: str) -> Callable[[Around], Around]:
    """Register the decorated function as a mutant that wraps `cls.method`."""

    def register(around: Around) -> Around:
        MUTANTS[around.__name__] = (cls, method, around)
        return around

    return register


@patches(Scheduler, "grant_ready")
def multi_resource_release_grants_nothing(
    serve: Around, self: Scheduler, namespace: str, resources: Any, **kwargs: Any
) -> Any:
    if len(resources) == 1:
        serve(self, namespace, resources, **kwargs)


@patches(Claims, "_index_by_task")
def task_index_not_updated(_: Around, *__: Any) -> None:
    return None


@patches(Endings, "end_with_session")
def session_end_always_expires(end: Around, self: Endings, claim: Any, _: str) -> Any:
    return end(self, claim, "session_expired")


@patches(ClaimCommands, "adopt")
def previous_owner_keeps_adopted_lease(adopt: Around, self: ClaimCommands, token: int, session: Session) -> Any:
    claim = self._claims.find_grant(token)
    before = self._claims._sessions.get(claim.session) if claim is not None else None
    done = adopt(self, token, session)
    if claim is not None and before is not None:
        before.claims[claim.claim] = None
    return done


@patches(Queues, "is_ready")
def queue_head_overtaken(ready: Around, self: Queues, claim: int, resources: Any) -> bool:
    return ready(self, 0, resources) if claim % 3 == 0 else bool(ready(self, claim, resources))


@patches(Queues, "_is_ready_on")
def readers_exclude_each_other(passes: Around, self: Queues, claim: int, resource: Any) -> bool:
    node = self._find(resource.path)
    excluded = node is not None and node.held and resource.mode == Mode.READ
    return not excluded and bool(passes(self, claim, resource))


@patches(Queues, "count_ahead")
def queue_position_off_by_one(ahead: Around, self: Queues, *args: Any) -> Any:
    return ahead(self, *args) + 1


@patches(Sessions, "find_reply")
def refusal_forgotten(find_reply: Around, self: Sessions, session: Session, number: int) -> Any:
    session.record.refused_below = 0
    return find_reply(self, session, number)


@patches(Pins, "is_pinned")
def pins_ignored(_: Around, *__: Any) -> bool:
    return False


@patches(Tombstones, "unblock")
def closed_name_never_reopens(_: Around, *__: Any) -> None:
    return None


@patches(Tombstones, "clear_paths")
def tombstone_survives_new_grant(_: Around, *__: Any) -> None:
    return None


@patches(History, "page")
def events_of_current_batch_missed(page: Around, self: History, builder: Any, latest: int, _: int) -> Any:
    return page(self, builder, latest, 0)


@patches(StateMachine, "_add_grace")
def clock_resets_on_leader_change(_: Around, self: StateMachine) -> None:
    self.header.base_ms = 0


@patches(StateMachine, "apply")
def stale_leader_accepted(apply: Around, self: StateMachine, slot: int, entry: Any, **kwargs: Any) -> Any:
    if isinstance(entry, Lead) and entry.ballot != self.header.term:
        self.header.term = entry.ballot._replace(counter=0)
    return apply(self, slot, entry, **kwargs)


@patches(StateMachine, "_execute")
def responding_changes_state(execute: Around, self: StateMachine, command: Any, responding: bool) -> Any:  # noqa: FBT001
    session = self.open_sessions.get(command.session)
    if responding and session is not None:
        session.record.description = "answered"
    return execute(self, command, responding)


@patches(loading, "_restore_claims")
def restore_resets_tokens(restore: Around, self: StateMachine, claims: Any, tombstones: Any) -> Any:
    self.header.last_token = max((record.token for record in (*claims, *tombstones)), default=0)
    yield from restore(self, claims, tombstones)


@patches(loading, "_restore_claims")
def restore_reorders_holders(restore: Around, self: StateMachine, claims: Any, tombstones: Any) -> Any:
    yield from restore(self, claims, tombstones)
    for queues in self.claims.queues.values():
        for child in queues._root.children.values():
            for number in reversed(list(child.held)):
                child.held.move_to_end(number)


@patches(loading, "_restore_claims")
def restore_drops_cached_replies(restore: Around, self: StateMachine, claims: Any, tombstones: Any) -> Any:
    yield from restore(self, claims, tombstones)
    for session in self.open_sessions.in_order():
        session.replies.clear()


@patches(Context, "notify")
def notices_dropped(_: Around, *__: Any) -> None:
    return None


@patches(ClaimCommands, "renew_many")
def bulk_renewal_ignores_a_takeover(
    renew: Around, self: ClaimCommands, operation: Any, session: Any, may_hold: Any
) -> Any:
    if operation.session == session.record.session:
        operation = replace(operation, attach=session.record.attach)
    return renew(self, operation, session, may_hold)


@patches(Claims, "extend")
def renewal_not_saved(extend: Around, self: Claims, grant: Any, ends_at_ms: int) -> None:
    extend(self, grant, ends_at_ms)
    del self.changed[grant.claim]


@patches(Claims, "detach")
def detachment_not_saved(detach: Around, self: Claims, grant: Any, cause: str) -> None:
    detach(self, grant, cause)
    del self.changed[grant.claim]


def assert_caught(bug: Callable[[], AbstractContextManager[Any]]) -> None:
    """Run histories until one exposes the bug; fail if none does."""
    for seeds in (range(10), range(10, 250)):
        for run in (run_with_model, run_with_restored_nodes):  # the second takes five times as long
            for seed, version in product(seeds, (versions.FIRST, versions.LATEST)):
                entries = HistoryGenerator(seed, version).generate(60)
                with bug():
                    error = find_failure(entries, run)
                if error is not None:
                    assert find_failure(entries, run) is None, "the history fails without the bug, too"
                    return
    pytest.fail("no history finds this bug")


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REPLIES_PER_SESSION_MAX", 20)
    monkeypatch.setattr(limits, "TOMBSTONE_RETENTION_MS", 3000)


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name: str) -> None:
    cls, method, around = MUTANTS[name]
    original = getattr(cls, method)
    assert_caught(
        lambda: mock.patch.object(cls, method, lambda self, *args, **kwargs: around(original, self, *args, **kwargs))
    )


@pytest.mark.parametrize("name", SIMULATOR_MUTANT_NAMES)
def test_a_simulator_mutant_is_caught(name: str) -> None:
    assert_caught(SIMULATOR_MUTANTS[name].patched)
