"""The result of looking for the node of a local directory."""

from typing import NamedTuple

from ..security.keys import Credentials


class Location(NamedTuple):
    """How to reach the node of a local directory."""

    address: str
    credentials: Credentials | None
    identity: str
    """Identifies the directory. A new one at the same path would issue the same tokens again."""
