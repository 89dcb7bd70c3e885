"""Waits for a new cluster to raise its state version, which it can do only while all members are running."""

from collections.abc import Iterable
from pathlib import Path

from lessor.client.ops.status import query_status
from lessor.core.wire import versions

from .waiting import until


def wait_for_upgrade(endpoints: Iterable[str], key: Path | None = None, version: int = versions.LATEST) -> None:
    """Wait until every node at `endpoints` reports the latest state version that its release supports.

    Call this before stopping a node of a new cluster, unless the test is about a cluster at version 1.
    """
    addresses = list(endpoints)

    def is_upgraded() -> bool:
        reported = [response.state_version for response in query_status(addresses, 60, key).responses]
        return reported == [version] * len(addresses)

    until(is_upgraded, "every node has the latest state version")
