"""A state machine and a gateway with access rules."""

from dataclasses import replace
from typing import Any

from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, Right
from lessor.core.wire.commands import Claim, Operation
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import NOT_ALLOWED, Failed

from ...support.leases import StateDriver

KEY, OTHER_KEY = b"k" * 32, b"l" * 32


class Service(StateDriver):
    """A state in which `ann` may hold paths under (a, b) in namespace n, and `eve` has no rights."""

    def __init__(self, state: StateMachine | None = None) -> None:
        super().__init__(state, version=versions.LATEST)
        self.admin = self.session(timeout_ms=600_000)
        self.allow("ann", Right.HOLD, "n", "a", "b")
        self.execute(self.admin, Allow("eve", OTHER_KEY, ()))

    def allow(self, name: str, right: Right, namespace: str, *path: str) -> Any:
        return self.execute(self.admin, Allow(name, KEY, (Grant(right, namespace, path),)))

    def execute_as(self, key_name: str, operation: Operation, session: int = 0, number: int = 0) -> Any:
        """Execute an operation with the key of a client that is subject to a rule."""
        command = self.command(session or self.admin, operation, number)
        return self.batch(replace(command, key_name=key_name, restricted=True))[0]


def claim(*path: str, namespace: str = "n", mode: Mode = Mode.WRITE) -> Claim:
    return Claim(namespace, (Resource(path, mode),), "h", b"", 30_000, 0, detached=False)


def is_refused(result: Any) -> bool:
    return isinstance(result, Failed) and result.code == NOT_ALLOWED
