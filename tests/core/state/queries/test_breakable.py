"""Asking which leases a key may break."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.errors import BadRequest
from lessor.core.wire.access import Right
from lessor.core.wire.commands import Break, ListBreakable
from lessor.core.wire.results import Breakable
from lessor.core.wire.validation import check_operation

from ...support.access import is_refused
from ...support.timelines import Service


@pytest.mark.parametrize("right", [Right.SEE, Right.HOLD, Right.MANAGE])
@pytest.mark.parametrize("scope", [("n",), ("n", "users"), ("n", "users", "42"), ("m",)])
def test_the_answer_is_what_a_break_would_find(right: Right, scope: tuple[str, ...]) -> None:
    service = Service()
    service.allow("bob", right, *scope)
    wanted = [("users/42/a",), ("users/43",), ("users/42/b", "other"), ("secret",)]
    tokens = tuple(service.acquire("worker", *names).token for names in wanted)
    answer = service.query(ListBreakable(tokens), "bob")
    broken = tuple(token for token in tokens if not is_refused(service.execute_as("bob", Break(token, "why"))))
    assert answer == Breakable(broken)


def test_a_hidden_lease_looks_like_none() -> None:
    service = Service()
    token = service.acquire("worker", "secret").token
    assert service.query(ListBreakable((token, token + 1))) == Breakable((token,))
    for key_name in ("ann", "eve"):
        assert service.query(ListBreakable((token, token + 1)), key_name) == Breakable(())


def test_a_long_question_takes_turns_with_other_work() -> None:
    service = Service()
    tokens = (service.acquire("worker", *map(str, range(60))).token,) * limits.LIST_PAGE_MAX
    slices = list(service.state.queries.run(ListBreakable(tokens)))
    assert slices[-1][1] == Breakable(tokens)
    assert max(work for work, _ in slices) < 2 * limits.QUERY_WORK_PER_TURN


@pytest.mark.parametrize("tokens", [(), (-1,), ("1",), (1,) * (limits.LIST_PAGE_MAX + 1)])
def test_bad_tokens_are_rejected(tokens: Any) -> None:
    with pytest.raises(BadRequest):
        check_operation(ListBreakable(tokens))
