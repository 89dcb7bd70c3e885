"""An operator who ends a session that another program may still use."""

from typing import TYPE_CHECKING

from lessor.core.wire import versions
from lessor.core.wire.commands import EndSession

if TYPE_CHECKING:
    from .application import WideApplication


def end_a_session(program: "WideApplication") -> bool:
    """End the session of another program with some probability; return whether this happened.

    In the first version of the state this skips the lock delay, so exclusion would not hold.
    """
    world = program.world
    sessions = [session for session in program.board.files if session != program.mine]
    if world.referee.state.header.version < versions.ENDED_SESSION_BREAKS or not sessions or world.random() < 0.7:
        return False
    world.mark("a session ended by an operator")
    program._ask("end_session", EndSession(world.rng.choice(sessions[-4:])))
    return True
