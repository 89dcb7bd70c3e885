"""What a worker knows about the message that it is handling, and the rules for the successors that its task sends."""

from dataclasses import dataclass, field
from typing import NamedTuple

from ...client.sync.lease import Lease
from .names import Call
from .reservations import Duplicate


class Successor(NamedTuple):
    """A call that a task makes with its own arguments, as far as they count.

    Attributes:
        whole_call: the same with all its arguments, if they can be compared.
        options: the hash of its options, unless it expires, or they cannot be compared.
        is_delayed: it is due later.
    """

    call: Call
    whole_call: Call | None
    options: str | None
    is_delayed: bool


class Plan(NamedTuple):
    """The call that a message counts as, and whether it is sent even as a duplicate.

    Attributes:
        key: if the message is a successor that a repeated call may share, its key in `Delivery.successors`.
    """

    call: Call
    must_send: bool
    key: tuple[Call, str] | None = None


@dataclass
class Delivery:
    """A message that a worker is handling.

    Attributes:
        call: its call, as it was before the task could change its arguments.
        whole_call: the same with all its arguments, if they can be compared.
        lease: its lock, while the task is running. Celery's request would not show a direct call from the same task.
        is_settled: its reservation has ended, or has passed on to another message with the same ID.
        successors: the IDs of the equal tasks that it has sent, by all their arguments and options.
        followers: the calls of its successors. A later one with other options must not count as their duplicate.
    """

    task_id: str
    call: Call | None = None
    whole_call: Call | None = None
    lease: Lease | None = None
    is_settled: bool = False
    successors: dict[tuple[Call, str], str] = field(default_factory=dict)
    followers: set[Call] = field(default_factory=set)

    def has_lock(self) -> bool:
        """Return whether the task is running, and still holds its lock."""
        return self.lease is not None and self.lease.held

    def is_followed_by(self, call: Call) -> bool:
        """Return whether a call that this task makes is its own successor, in whatever scope."""
        return self.call is not None and self.call._replace(scope=call.scope) == call

    def plan(self, successor: Successor, *, keeps_name: bool, has_unique_on: bool) -> Plan:
        """Decide how a successor is sent, or raise Duplicate if this task has already sent the very same."""
        assert self.call is not None
        call, whole_call, key = successor.call, successor.whole_call, None
        # Only the lock keeps an earlier successor from starting.
        if whole_call is not None and successor.options is not None and self.has_lock():
            key = whole_call._replace(scope=call.scope), successor.options
            if key in self.successors:
                raise Duplicate(self.successors[key])
        if successor.is_delayed:  # or each further call would start another chain of successors
            call = call._replace(scope=call.scope._replace(due=self.call.scope.due))
        # The first successor may be a duplicate of another task, or each call that is sent would add a chain to a task
        # that always schedules itself. With `unique_on`, that other task may not do the same work, so this holds only
        # for a run from another scope, such as a watchdog's, that merely repeats itself.
        is_repeat = call != self.call and whole_call is not None and whole_call == self.whole_call
        is_own_name = call in self.followers or (keeps_name and call == self.call)
        if keeps_name or has_unique_on or key is not None:
            self.followers.add(call)
        return Plan(call, is_own_name or (has_unique_on and not is_repeat), key)
