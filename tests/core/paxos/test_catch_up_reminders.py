"""The source of a snapshot retains the slots that follow for as long as the node that installed it may fall behind."""

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT
from lessor.core.effects import Effects
from lessor.core.paxos.catch_up import CatchUp
from lessor.core.wire.messages import HOLD_LOG, CatchUpFrom, Fetch, Membership, SnapshotChunk

ME, SOURCE = 4, 1


@pytest.mark.parametrize("is_voter", [False, True])
def test_a_node_that_awaits_admission_reminds_its_source_between_the_leaders_checks(is_voter):
    """Unlike a member, it is sent no entries, so it has only caught up with the last check."""
    catch_up, effects = CatchUp(ME), Effects()
    membership = Membership(0, (1, 2, 3, ME) if is_voter else (1, 2, 3), is_voter=is_voter)
    catch_up.start_download(SOURCE, 0, effects)
    assert catch_up.receive_chunk(SnapshotChunk(SOURCE, 100, 0, 1, b"x"), 0, effects)
    for now_ms, applied_upto, target in ((0, 100, 200), (1, 200, 200), (limits.JOURNAL_HOLD_REMINDER_MS, 200, 300)):
        catch_up.hint = CatchUpFrom(SOURCE, target)
        catch_up.tick(now_ms, applied_upto, (NO_BALLOT, 0), membership, effects)
    assert (Fetch(ME, HOLD_LOG) in [send.message for send in effects.sends]) == (not is_voter)
