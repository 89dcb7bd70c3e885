"""Known bugs of lease services, put in one at a time; the random histories must find each of them."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

import pytest

from lessor.core import limits
from lessor.core.state.claims import Claims
from lessor.core.state.context import Context
from lessor.core.state.history import History
from lessor.core.state.machine import LeaseState
from lessor.core.state.pins import Pins
from lessor.core.state.queues import Queues
from lessor.core.state.sessions import Session, Sessions
from lessor.core.state.tombstones import EndedLeases
from lessor.core.wire.entries import Lead
from lessor.core.wire.resources import Mode

from ..sim.swarm import MUTANTS as SIMULATOR_MUTANTS
from ..support.lease_histories import failure, run_with_model, run_with_restored_nodes
from ..support.lease_tales import Tale

pytestmark = pytest.mark.mutants

Around = Callable[..., Any]
"""Replaces a method: it gets the original method and its arguments."""

MUTANTS: dict[str, tuple[type, str, Around]] = {}

OF_THE_SIMULATOR = (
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
    "checks_not_looked_at",
    "claim_that_grows",
    "renewal_that_shortens",
    "no_grace",
)
"""Bugs from tests/sim that the histories must find as well."""


def mutant(cls: type, method: str) -> Callable[[Around], Around]:
    """Register a function as a bug that replaces a method."""

    def register(around: Around) -> Around:
        MUTANTS[around.__name__] = (cls, method, around)
        return around

    return register


@mutant(Claims, "grant_ready")
def an_end_serves_nobody(serve: Around, self: Claims, namespace: str, resources: Any, **how: Any) -> Any:
    if len(resources) == 1:
        serve(self, namespace, resources, **how)


@mutant(Claims, "_join_chain")
def flows_are_forgotten(_: Around, *__: Any) -> None:
    return None


@mutant(Claims, "end_of_session")
def the_end_of_a_session_is_always_an_expiry(end: Around, self: Claims, session: Session, _: str, **__: Any) -> Any:
    return end(self, session, "session_expired")


@mutant(Claims, "adopt")
def who_had_an_adopted_grant_keeps_it(adopt: Around, self: Claims, token: int, session: Session) -> Any:
    claim = self.granted(token)
    before = self._sessions.get(claim.session) if claim is not None else None
    done = adopt(self, token, session)
    if claim is not None and before is not None:
        before.claims[claim.claim] = None
    return done


@mutant(Queues, "ready")
def the_head_of_the_line_is_overtaken(ready: Around, self: Queues, claim: int, resources: Any) -> bool:
    return ready(self, 0, resources) if claim % 3 == 0 else bool(ready(self, claim, resources))


@mutant(Queues, "_ready_on")
def readers_shut_each_other_out(passes: Around, self: Queues, claim: int, resource: Any) -> bool:
    node = self._find(resource.path)
    shut = node is not None and node.held and resource.mode == Mode.READ
    return not shut and bool(passes(self, claim, resource))


@mutant(Queues, "ahead")
def a_place_is_one_too_far_back(ahead: Around, self: Queues, *asked: Any) -> Any:
    return ahead(self, *asked) + 1


@mutant(Sessions, "kept")
def a_refusal_is_forgotten(kept: Around, self: Sessions, session: Session, number: int) -> Any:
    session.record.refused_below = 0
    return kept(self, session, number)


@mutant(Pins, "pinned")
def a_pin_holds_nothing(_: Around, *__: Any) -> bool:
    return False


@mutant(EndedLeases, "opened")
def a_closed_name_never_opens(_: Around, *__: Any) -> None:
    return None


@mutant(EndedLeases, "forget")
def what_lapsed_is_shown_though_it_is_held_again(_: Around, *__: Any) -> None:
    return None


@mutant(History, "page")
def events_of_an_unfinished_batch_are_missed(page: Around, self: History, query: Any, latest: int, *how: Any) -> Any:
    return page(self, query, latest, 0, *how[1:])


@mutant(LeaseState, "_add_grace")
def the_clock_starts_again(_: Around, self: LeaseState) -> None:
    self.header.base_ms = 0


@mutant(LeaseState, "apply")
def any_leader_counts(apply: Around, self: LeaseState, slot: int, entry: Any, **how: Any) -> Any:
    if isinstance(entry, Lead) and entry.ballot != self.header.term:
        self.header.term = entry.ballot._replace(counter=0)
    return apply(self, slot, entry, **how)


@mutant(LeaseState, "_execute")
def answering_has_an_effect(execute: Around, self: LeaseState, command: Any, answering: bool) -> Any:  # noqa: FBT001
    session = self.sessions_open.get(command.session)
    if answering and session is not None:
        session.record.description = "answered"
    return execute(self, command, answering)


@mutant(LeaseState, "_restore_claims")
def a_restart_begins_the_tokens_again(restore: Around, self: LeaseState, claims: Any, lapses: Any) -> None:
    self.header.last_token = max((record.token for record in (*claims, *lapses)), default=0)
    restore(self, claims, lapses)


@mutant(LeaseState, "_restore_claims")
def a_restart_holds_in_another_order(restore: Around, self: LeaseState, claims: Any, lapses: Any) -> None:
    restore(self, claims, lapses)
    for queues in self.claims.queues.values():
        for child in queues._root.children.values():
            for number in reversed(list(child.held)):
                child.held.move_to_end(number)


@mutant(LeaseState, "_restore_claims")
def a_restart_forgets_the_answers(restore: Around, self: LeaseState, claims: Any, lapses: Any) -> None:
    restore(self, claims, lapses)
    for session in self.sessions_open.every():
        session.replies.clear()


@mutant(Context, "notify")
def nobody_is_told(_: Around, *__: Any) -> None:
    return None


def find(bug: Callable[[], AbstractContextManager[Any]]) -> None:
    """Run histories until one shows the bug; fail if none does."""
    for seeds in (range(10), range(10, 250)):
        for run in (run_with_model, run_with_restored_nodes):  # the second takes five times as long
            for seed in seeds:
                entries = Tale(seed).whole(60)
                with bug():
                    if failure(entries, run):
                        return
    pytest.fail("no history finds this bug")


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REPLIES_PER_SESSION_MAX", 20)
    monkeypatch.setattr(limits, "LAPSED_KEPT_MS", 3000)


@pytest.mark.parametrize("name", MUTANTS)
def test_a_known_bug_is_found(name: str) -> None:
    cls, method, around = MUTANTS[name]
    right = getattr(cls, method)
    find(lambda: mock.patch.object(cls, method, lambda self, *asked, **how: around(right, self, *asked, **how)))


@pytest.mark.parametrize("name", OF_THE_SIMULATOR)
def test_a_known_bug_of_the_simulator_is_found(name: str) -> None:
    find(SIMULATOR_MUTANTS[name].patched)
