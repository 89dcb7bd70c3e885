"""Watches for recipes, which wait for a few kinds of event and must not send a request for every other one."""

from collections.abc import Callable

from ....core.wire.events import Event
from ..watch import Watch


def wake_only_for(watch: Watch, *, is_wanted: Callable[[Event], bool]) -> Watch:
    """Make `watch` poll only for wanted events, and return it. It still yields the others, but after a later poll."""
    watch._state.is_wanted = is_wanted
    return watch
