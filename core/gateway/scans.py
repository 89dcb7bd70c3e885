"""Limits how many queries that scan records are in flight, for each client and in total."""

from .. import limits
from ..effects import ClientConnection


class ScansInFlight:
    """Counts the pending `SCANS`, which may wait in the learner and must not crowd out other requests meanwhile."""

    def __init__(self) -> None:
        self._by_client: dict[str | bytes, int] = {}
        self._total = 0

    def has_room(self, connection: ClientConnection) -> bool:
        count = self._by_client.get(self._client(connection), 0)
        return count < limits.SCANS_PER_CLIENT_MAX and self._total < limits.SCANS_IN_FLIGHT_MAX

    def add(self, connection: ClientConnection, delta: int) -> None:
        self._total += delta
        if count := self._by_client.pop(self._client(connection), 0) + delta:
            self._by_client[self._client(connection)] = count

    @staticmethod
    def _client(connection: ClientConnection) -> str | bytes:
        return connection.key_name if connection.restricted else connection.identity
