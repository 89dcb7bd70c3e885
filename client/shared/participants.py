"""Finds the leader or the members among the claims on a recipe's name, and says when to read again."""

from collections.abc import Iterable

from ...core.wire.events import DELETED, OWNERS_CHANGED, Event
from ...core.wire.resources import Resource
from ..resources import Name, to_path
from ..sansio.watch import WatchEvent
from ..views import LeaseView
from .recipes import Leader, LeadershipChanged, Member


def find_leader(views: Iterable[LeaseView], name: Name) -> Leader | None:
    """Return the current leader, given the claims on an election."""
    return next(iter([candidate for candidate in list_candidates(views, name) if candidate.token]), None)


def list_candidates(views: Iterable[LeaseView], name: Name) -> list[Leader]:
    """Return the leader followed by the waiting candidates in order, given the claims on an election.

    Only an exclusive claim counts. The members of a party or the holders of a semaphore share the name with others.
    """
    path = to_path(name)
    candidates = [view for view in views if view.path == path and view.resources[:1] in ((), (Resource(path),))]
    return [Leader(view.holder, view.data, view.token) for view in candidates]


def is_same_leader(first: Leader | None, second: Leader | None) -> bool:
    """Return whether both refer to the same term of leadership, or both are None. The proclaimed value is ignored."""
    return (first.token if first else 0) == (second.token if second else 0)


def leader_changed_error(previous: Leader | None) -> LeadershipChanged:
    return LeadershipChanged(
        f"{previous.holder!r} is no longer the leader" if previous else "a leader has been elected"
    )


def leader_unknown_error(error: Exception) -> LeadershipChanged:
    """Build the error for a scope that can no longer detect a change of leader."""
    wrapped = LeadershipChanged(f"the leader can no longer be observed: {error!r}")
    wrapped.__cause__ = error
    return wrapped


def list_members(views: Iterable[LeaseView], name: Name) -> list[Member]:
    """Return the members in the order in which they joined, given the claims on a name."""
    return [Member(view.holder, view.data, view.token) for view in _filter_holders(views, to_path(name))]


def _filter_holders(views: Iterable[LeaseView], path: tuple[str, ...]) -> list[LeaseView]:
    return [view for view in views if not view.waiting and view.path == path]


def may_change_holders(event: WatchEvent) -> bool:
    """Return whether the holders may have changed and must be read again."""
    return not isinstance(event, Event) or event.kind in OWNERS_CHANGED


def may_open_gate(event: WatchEvent | None) -> bool:
    """Return whether a gate may have opened and must be read again."""
    return event is not None and (not isinstance(event, Event) or event.kind in DELETED)
