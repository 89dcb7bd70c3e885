"""Mutation tests: the quick run of every command must catch each of these faults, which need an odd argument."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any
from unittest import mock

import pytest

from lessor.core import permissions
from lessor.core.errors import InvariantBroken
from lessor.core.paxos.entry_failure import EntryFailed
from lessor.core.state.commands import transactions
from lessor.core.state.commands.access import NO_RULE, AccessControl
from lessor.core.state.commands.claim_checks import ClaimChecks
from lessor.core.state.commands.claims import ClaimCommands
from lessor.core.state.commands.endings import Endings
from lessor.core.state.commands.mark_results import MarkResults
from lessor.core.state.commands.marks import MarkCommands
from lessor.core.state.queries.timelines import TimelineQueries
from lessor.core.state.tables.pins import Pins
from lessor.core.state.waiters.absences import Absences
from lessor.core.state.waiters.permits import PermitWaiters
from lessor.core.state.waiters.scheduler import Scheduler
from lessor.core.wire import versions
from lessor.core.wire.access import RULES_NAMESPACE
from lessor.core.wire.codec import INT_MAX
from lessor.core.wire.commands import AdjustPermit, Claim, ClaimPermits, ClearMarks, Describe, ReadResult

from ...sim.swarm import MUTANTS as SIMULATOR_MUTANTS
from ...support.seeds import derive_seed, search_order
from ..support.command_runs import run_every_version, run_marks, run_permits
from ..support.queue_runs import run_queues, run_waiters

pytestmark = pytest.mark.mutants

LIKELY_SEEDS = {
    "restore_drops_marks": 3,
    "loss_report_ignored": 4,
    "marked_in_two_steps": 1,
    "postponed_move_lost": 1,
    "elapsed_permit_adjusted": 1,
    "move_beyond_the_budget": 1,
    "longer_timeout": 1,
    "end_of_the_pause": 6,
    "new_hope": 68,
    "waiter_leaves": 6,
    "permits_in_a_quota": 5,
    "mark_is_longest_lease": 60,
    "permit_out_of_turn": 10,
    "marks_in_namespace": 10,
    "marks_of_key": 7,
    "result_beyond_quota": 5,
    "whole_pool_taken": 8,
    "result_seen": 11,
}


def empty_rule_for_an_unknown_name(
    put: Callable[..., Any], self: AccessControl, name: str, rule: Any, kind: str
) -> Any:
    if rule == NO_RULE and name not in self.rules:
        self._table.drop((RULES_NAMESPACE, (name,)))
    return put(self, name, rule, kind)


def unpin_by_another_entity(unpin: Callable[..., Any], self: Pins, operation: Any) -> Any:
    if entities := self.get_entities(operation.namespace, operation.path):
        entities.index(operation.entity)
    return unpin(self, operation)


def token_repeated_in_a_renewal(renew: Callable[..., Any], self, operation: Any, *args: Any) -> Any:
    held = dict(self._claims.by_token)
    for token in filter(self._claims.by_token.__contains__, operation.tokens):
        del held[token]
    return renew(self, operation, *args)


def activity_buckets_of_no_length(read: Callable[..., Any], self: TimelineQueries, query: Any, can_see: Any) -> Any:
    divmod(query.scope.end_ms, query.scope.duration_ms // query.buckets)
    return read(self, query, can_see)


def steps_run_in_the_order_given(_rank: Callable[..., Any], _step: Any) -> int:
    return 0


MUTANTS = [
    (transactions, "_step_rank", steps_run_in_the_order_given, InvariantBroken),
    (AccessControl, "_put", empty_rule_for_an_unknown_name, KeyError),
    (Pins, "unpin", unpin_by_another_entity, ValueError),
    (ClaimCommands, "renew_many", token_repeated_in_a_renewal, KeyError),
    (TimelineQueries, "read_activity", activity_buckets_of_no_length, ZeroDivisionError),
]


@pytest.mark.parametrize(("owner", "name", "around", "error"), MUTANTS, ids=[row[2].__name__ for row in MUTANTS])
def test_a_mutant_is_caught(
    owner: Any, name: str, around: Callable[..., Any], error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    original = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args: around(original, *args))
    with pytest.raises((EntryFailed, error)) as caught:
        run_every_version(derive_seed("every command"))
    assert error in (caught.type, type(caught.value.__cause__))


def assert_breaks_rule(rule: str, likely_seed: int | None = None, run: Callable[[int], Any] = run_marks) -> None:
    with pytest.raises(AssertionError, match=f"^{rule}: "):
        list(map(run, search_order(range(100), likely_seed)))


@pytest.mark.parametrize(
    ("name", "rule"),
    [
        ("mark_lost", "check_lasting"),
        ("mark_too_short", "check_lasting"),
        ("restore_drops_marks", "check_restore"),
        ("mark_is_longest_lease", "check_restore"),
        ("loss_report_ignored", "check_losses"),
        ("marked_in_two_steps", "check_once"),
        ("result_blocks_mark", "check_once"),
        ("result_replaced", "check_lasting"),
        ("fingerprint_ignored", "check_results"),
        ("duplicate_waits", "check_once"),
        ("permit_cost_ignored", "check_windows"),
        ("permit_out_of_turn", "check_windows"),
        ("whole_pool_taken", "check_pools"),
    ],
)
def test_a_simulator_mutant_of_marks_is_caught(name: str, rule: str) -> None:
    with SIMULATOR_MUTANTS[name].patched():
        assert_breaks_rule(rule, LIKELY_SEEDS.get(name))


@pytest.mark.parametrize("quota", ["marks_in_namespace", "marks_of_key"])
def test_marks_beyond_a_quota_are_caught(quota: str) -> None:
    def check_quotas(*args: Any) -> Any:
        refusal = original(*args)
        return None if refusal and refusal.details[0].kind == quota else refusal

    original = ClaimChecks._check_quotas
    with mock.patch.object(ClaimChecks, "_check_quotas", check_quotas):
        assert_breaks_rule("check_quotas", LIKELY_SEEDS[quota])


def test_a_result_beyond_a_quota_is_caught() -> None:
    with mock.patch.object(MarkResults, "_check_space", return_value=None):
        assert_breaks_rule("check_results", LIKELY_SEEDS.get("result_beyond_quota"))


def test_reading_a_result_with_only_the_right_to_see_is_caught() -> None:
    with mock.patch.dict(permissions.DECLARATIONS, {ReadResult: permissions.DECLARATIONS[Describe]}):
        assert_breaks_rule("check_results", LIKELY_SEEDS.get("result_seen"))


def test_marking_without_the_right_is_caught() -> None:
    original = permissions.DECLARATIONS[Claim]
    with mock.patch.dict(
        permissions.DECLARATIONS, {Claim: lambda op, lookup: () if op.mark_ms else original(op, lookup)}
    ):
        assert_breaks_rule("check_rights")


def test_clearing_without_the_right_is_caught() -> None:
    with mock.patch.dict(permissions.DECLARATIONS, {ClearMarks: lambda *_: ()}):
        assert_breaks_rule("check_rights")


@pytest.mark.parametrize(
    ("name", "rule"),
    [
        ("one_permit_given", "check_all_or_nothing"),
        ("one_window_for_all", "check_lasting"),
        ("combined_out_of_turn", "check_(windows|places)"),
        ("combined_starves", "check_places"),
        ("never_gives_way", "check_places"),
        ("always_gives_way", "check_(windows|places)"),
        ("waits_in_every_queue", "check_(windows|places)"),
        ("postponed_move_lost", "check_(windows|elapsed)"),
        ("combined_never_hopeless", "check_hope"),
        ("cost_never_rises", "check_adjustments"),
        ("elapsed_permit_adjusted", "check_adjustments"),
        ("usage_too_low", "check_usage"),
    ],
)
def test_a_simulator_mutant_of_permits_is_caught(name: str, rule: str) -> None:
    with SIMULATOR_MUTANTS[name].patched():
        assert_breaks_rule(rule, LIKELY_SEEDS.get(name), run_queues)


def nothing_postponed(original: Callable[..., Any], self, *args: Any, **options: Any) -> Any:
    grant_from, result = self._context.header.grant_from, original(self, *args, **options)
    self._context.header.grant_from = grant_from
    return result


def only_the_first_limit(serve: Callable[..., Any], self, claim: Any, resources: Any) -> Any:
    return serve(self, claim, resources[:1] if claim.windows_ms else resources)


def only_one_revived(find: Callable[..., Any], self, namespace: str, path: Any, after: int) -> Any:
    return INT_MAX if after else find(self, namespace, path, after)


def combined_claim_skipped(reconsider: Callable[..., Any], self, claim: Any) -> Any:
    return claim.windows_ms or reconsider(self, claim)


def counted_as_one(check: Callable[..., Any], self, operation: Any, claims_max: int) -> Any:
    if isinstance(operation, ClaimPermits):
        operation = replace(operation, resources=operation.resources[:1])
    return check(self, operation, claims_max)


def name_ignored(adjust: Callable[..., Any], self: MarkCommands, operation: AdjustPermit) -> Any:
    return adjust(self, replace(operation, path=(self._marks.record(operation.token) or operation).path))


LEFT_WAITING = "check_(windows|elapsed|hope)"
PERMIT_MUTANTS = {
    "move_beyond_the_budget": (PermitWaiters, "_advance", nothing_postponed, LEFT_WAITING),
    "longer_timeout": (ClaimCommands, "amend", nothing_postponed, LEFT_WAITING),
    "end_of_the_pause": (Endings, "end_block", nothing_postponed, LEFT_WAITING),
    "waiter_leaves": (Scheduler, "serve_behind", only_the_first_limit, LEFT_WAITING),
    "new_hope": (PermitWaiters, "_find_revivable", only_one_revived, LEFT_WAITING),
    "session_returns": (Absences, "_reconsider", combined_claim_skipped, LEFT_WAITING),
    "permits_in_a_quota": (ClaimChecks, "_check_quotas", counted_as_one, "check_quotas"),
    "token_of_another_name": (MarkCommands, "adjust", name_ignored, "check_adjustments"),
}


@pytest.mark.parametrize("name", PERMIT_MUTANTS)
def test_a_mutant_of_permits_is_caught(name: str) -> None:
    owner, method, around, rule = PERMIT_MUTANTS[name]
    with mock.patch.object(owner, method, autospec=True, side_effect=partial(around, getattr(owner, method))):
        assert_breaks_rule(rule, LIKELY_SEEDS.get(name), run_queues)


@pytest.mark.parametrize("kind", [ClaimPermits, AdjustPermit])
def test_using_a_limit_without_the_right_is_caught(kind: type) -> None:
    with mock.patch.dict(permissions.DECLARATIONS, {kind: lambda *_: ()}):
        assert_breaks_rule("check_rights", 1, run_permits)


def test_a_waiter_that_the_scan_forgets_is_caught() -> None:
    with mock.patch.object(versions, "RESCANS", INT_MAX):
        assert_breaks_rule("check_(waiters|elapsed)", 83, run_waiters)
