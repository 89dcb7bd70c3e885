"""What the dashboard offers to break when the cluster cannot say."""

from types import SimpleNamespace
from typing import Any

from lessor.client.errors import ServiceBusy
from lessor.client.sync.inspector import Inspector


def test_every_break_is_offered_in_doubt() -> None:
    sent = []

    def fail(query: object) -> None:
        sent.append(query)
        raise ServiceBusy("busy")

    connection = SimpleNamespace()
    client: Any = SimpleNamespace(_connection=connection, _execute=fail)
    assert Inspector(client).select_breakable([1, 2]) == (1, 2)
    assert len(sent) == 1
