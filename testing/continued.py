"""Test clusters whose tokens continue above those of earlier tests and runs, because a test database may be kept."""

from contextlib import ExitStack
from dataclasses import replace
from typing import Any, Final

from .cluster import Cluster  # first, because it explains a missing server extra

# isort: split
from ..actors.embedded import Embedded
from ..actors.node import NodeConfig
from ..actors.service import Service
from ..storage.token_floor import TokenFloor, floor_path

_FLOOR_PATH: Final = floor_path("test-token")
"""Resolved once, because tests may change HOME."""


class ContinuedCluster(Cluster):
    """The cluster of a fixture."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._token_floor = TokenFloor.load(_FLOOR_PATH)
        super().__init__(*args, **kwargs)


class ContinuedNode(Embedded):
    """The node that the workers of a test run share."""

    def _start_service(self, stack: ExitStack, config: NodeConfig, port: int | None) -> Service:
        return super()._start_service(stack, replace(config, token_floor=TokenFloor.load(_FLOOR_PATH)), port)
