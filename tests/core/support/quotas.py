"""A state machine with quotas."""

from dataclasses import replace
from typing import Any

from lessor.core.state.machine import StateMachine
from lessor.core.state.restore import build_initial_state
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, Quota, Right
from lessor.core.wire.commands import Claim, OpenSession, Operation
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import TOO_MANY, Failed
from lessor.core.wire.validation import check_operation

from ...support.leases import StateDriver

EVERYWHERE = (Grant(Right.MANAGE, "", ()),)
NAMES = ("ann", "bob", "free")


class Service(StateDriver):
    """A state in which `ann` and `bob` have quotas, and `free` has a rule without one."""

    def __init__(self, state: StateMachine | None = None) -> None:
        super().__init__(state, version=versions.LATEST)
        if state is None:
            self.admin = self.session(timeout_ms=10**9)
            for name in NAMES:
                self.execute(self.admin, Allow(name, name[:1].encode() * 32, EVERYWHERE))

    def set_quota(self, name: str, *quota: int) -> Any:
        return self.execute(self.admin, Allow(name, b"", (), Quota(*quota)), acked_below=self.last_number)

    def execute_as(self, key_name: str, operation: Operation, session: int = 0) -> Any:
        command = self.command(session, operation, acked_below=self.last_number)
        return self.batch(replace(command, key_name=key_name, restricted=True))[0]

    def open(self, key_name: str, timeout_ms: int = 10**9) -> Any:
        return self.execute_as(key_name, OpenSession((self.last_number + 1).to_bytes(16, "big"), timeout_ms, ""))


class Marked(Service):
    def run(self, operation):
        check_operation(operation)
        return self.execute(self.admin, operation, acked_below=self.last_number)

    def pop_ended(self, cause):
        return [status.claim for status in self.pop_notices(self.admin) if status.cause == cause]

    def restore(self, closed_ms):
        new = Marked(build_initial_state(StateMachine.restore(self.state.snapshot()), 5, 10**12, closed_ms))
        new.lead()
        new.admin = new.session(timeout_ms=10**10)
        return new


def claim(name: str, ttl_ms: int = 0, wait_ms: int = 0, *, detached: bool = False) -> Claim:
    return Claim("default", (Resource((name,)),), "h", b"", ttl_ms, wait_ms, detached)


def exceeded_quota(result: Any) -> str:
    """Return the name of the quota that the request exceeded, or "" if it exceeded none."""
    is_over = isinstance(result, Failed) and result.code == TOO_MANY
    return result.details[0].kind if is_over else ""
