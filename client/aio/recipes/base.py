"""The base class of the recipes that keep a client."""

from typing import Any

from ..lease_client import LeaseClient


class Recipe:
    """A recipe that, like a lock, takes the default client's namespace and settings along when it is pickled."""

    _client: LeaseClient

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_client": self._client._for_pickle()}
