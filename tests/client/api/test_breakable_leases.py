"""What the dashboard offers to break when the cluster cannot say."""

from types import SimpleNamespace
from typing import Any

import pytest

from lessor.client.errors import ServiceBusy
from lessor.client.sync.inspector import Inspector
from lessor.core.wire import versions


@pytest.mark.parametrize(("version", "questions"), [(versions.BREAKABLE_LISTINGS - 1, 0), (versions.LATEST, 1)])
def test_every_break_is_offered_in_doubt(version: int, questions: int) -> None:
    sent = []

    def fail(query: object) -> None:
        sent.append(query)
        raise ServiceBusy("busy")

    connection = SimpleNamespace(protocol=SimpleNamespace(state_version=version))
    client: Any = SimpleNamespace(_connection=connection, _execute=fail)
    assert Inspector(client).select_breakable([1, 2]) == (1, 2)
    assert len(sent) == questions
