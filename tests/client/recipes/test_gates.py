"""A gate stays closed until it is opened, even if the process that closed it has exited."""

from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import lessor
from lessor.actors.embedded import Embedded


def test_all_waiters_block_until_the_gate_opens(
    node: Embedded, one: lessor.Client, other: lessor.Client, background: Callable[..., "Future[Any]"]
) -> None:
    gate, same = one.gate("migration"), other.gate("migration")
    assert gate.wait()
    with lessor.connect(node.endpoints, one.namespace) as gone:
        assert gone.gate("migration").shut()
    assert (gate.is_shut(), gate.shut()) == (True, False)
    assert not gate.wait(timeout=0)
    assert not gate.wait(timeout=0.1)
    waiting = [background(each.wait) for each in (gate, gate, same)]
    with one.lock("migration"), one.lock("other"):  # what is held does not matter
        assert same.open()
        assert [each.result(60) for each in waiting] == [True, True, True]
    assert (gate.is_shut(), gate.open()) == (False, False)
