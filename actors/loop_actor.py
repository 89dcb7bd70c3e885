"""A Pykka actor that shares a thread with others, waits for sockets, and takes its messages in batches.

Sharing one loop relies on these internals of Pykka. Check them before allowing another version:

- `_create_actor_inbox`: overridden to return our inbox, which provides only `put`, `get` and `empty`.
- `_start_actor_loop`: overridden to join the shared loop instead of starting a thread.
- `_actor_loop_setup`: called once, and runs `on_start`.
- `_actor_loop_running`: called for every turn. It keeps no state between calls, and returns once the actor has
  stopped.
- `_actor_loop_teardown`: called once, and drains the inbox with `empty` and `get`.
- Where `inbox.get()` is called: outside the `try` block in `_actor_loop_running`, so that `get` can end a turn by
  raising `TurnEnded`.
- Envelopes: they have `message` and `reply_to`, and control messages are defined in `pykka.messages`.
"""

import threading
from typing import Any, cast

import pykka

from .inbox import Inbox, TurnEnded
from .loop import Loop


class LoopActor(pykka.ThreadingActor):
    turn_order = 0
    """The role's position in each pass of the loop. The order lets a single pass carry a response from the learner to
    the client, and a request from the client to the journal."""

    def __init__(self, loop: Loop, stop_event: threading.Event) -> None:
        super().__init__()
        self.inbox = cast(Inbox, self.actor_inbox)
        self.inbox.scheduler = self._loop = loop
        self._stop_event = stop_event

    @staticmethod
    def _create_actor_inbox() -> Any:  # Pykka's inbox type is private
        return Inbox()

    def _start_actor_loop(self) -> None:
        try:
            self._loop.add(self)
        except BaseException:
            self._stop_event.set()  # the role never ran, so the node must not wait for it
            raise

    def start_up(self) -> bool:
        """Run Pykka's startup and the first turn. Return whether the actor is running."""
        self._actor_loop_setup()
        return self.take_turn()

    def take_turn(self) -> bool:
        """Run Pykka's loop until the inbox ends the turn. Return whether the actor is still running."""
        try:
            self._actor_loop_running()
        except TurnEnded:
            return True
        self.inbox.close()
        self._actor_loop_teardown()
        return False
