"""Simulates an operator ending a session that may still be in use."""

from typing import TYPE_CHECKING

from lessor.core.wire.commands import EndSession

if TYPE_CHECKING:
    from .application import FullModelApplication


def maybe_end_session(program: "FullModelApplication") -> bool:
    """Randomly end another application's session, and return whether that happened."""
    world = program.world
    sessions = [session for session in program.shared.session_files if session != program.saved_session]
    if not sessions or world.random() < 0.7:
        return False
    world.mark("a session ended by an operator")
    program._request("end_session", EndSession(world.rng.choice(sessions[-4:])))
    return True
