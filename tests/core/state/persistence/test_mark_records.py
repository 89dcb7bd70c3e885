"""Saved marks that contradict each other, or a lease, are refused (P3, P14)."""

from dataclasses import replace

import pytest

from lessor.core.errors import Malformed
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.commands import Command, Upgrade

from ....support.leases import StateDriver
from ....support.marks import mark, once, permit


def load_with_last_mark(**changes):
    leases = StateDriver(StateMachine())
    leases.lead()
    session = leases.session()
    leases.batch(Command(0, 0, 0, 0, Upgrade(versions.MARKS, 77)))
    for claim in (once("held"), mark("done"), permit("api", limit=2), permit("api", limit=2), mark("last")):
        leases.execute(session, claim)
    *others, marks, _, _ = [table.records() for table in leases.state.tables.values()]
    return StateMachine.from_records(leases.state.header, *others, [*marks[:-1], replace(marks[-1], **changes)])


@pytest.mark.parametrize(("name", "problem"), [("done", "marked twice"), ("held", "a marked name is held")])
def test_a_mark_on_a_taken_name_is_refused_only_in_the_same_namespace(name, problem):
    with pytest.raises(Malformed, match=problem):
        load_with_last_mark(path=(name,))
    assert len(load_with_last_mark(path=(name,), namespace="other").marks) == 4


def test_a_name_can_have_both_a_mark_and_permits():
    assert len(load_with_last_mark(path=("api",)).marks) == 4
