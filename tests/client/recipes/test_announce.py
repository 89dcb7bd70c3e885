"""A member that announces itself is listed for as long as its block runs, once, and not afterwards."""

import subprocess
import sys

import pytest

import lessor
from lessor import AcquireTimeout, BadRequest, LockMisused
from lessor.client.sansio.extensions.standing_claim import StandingClaim
from lessor.core import limits
from lessor.core.wire.commands import FOREVER, Claim
from lessor.core.wire.resources import Mode, Resource

from ...support.children import ALLOW_FORK
from ...support.fake_service import World
from ..api.test_conformance import api, call, scenario  # noqa: F401 - `api` is a fixture

# ruff: noqa: F811 - tests take the imported fixture as an argument


@scenario
async def test_a_member_joins_again_after_each_loss_and_says_so(api, caplog):
    party = api.observer.party("web")

    async def serve(_):
        for count in (1, 2):
            (member,) = party.members()
            api.observer.break_lease(member.token, "a test")
            await api.until(lambda count=count: caplog.text.count("back in the party 'web'") == count)
        assert [member.data for member in party.members()] == [b"10.0.0.1:80"]

    await api.inside(api.client.party("web").announce(b"10.0.0.1:80"), serve)
    await api.until(lambda: not party.members())
    assert caplog.text.count("dropped from the party 'web': an operator broke it: a test") == 2


@scenario
async def test_entering_fails_like_join_and_the_object_serves_one_block_at_a_time(api):
    with pytest.raises(BadRequest):
        api.client.party("web").announce(12)
    announcement = api.client.party("web").announce(timeout=0)
    with api.observer.lock("web"), pytest.raises(AcquireTimeout):
        await api.inside(announcement)
    with pytest.raises(LockMisused):
        await api.inside(announcement, lambda _: api.inside(announcement))
    await api.inside(announcement, lambda _: api.client.close())
    await api.until(lambda: not api.observer.leases())


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
def test_a_forked_child_neither_joins_nor_ends_the_membership(node, client):
    program = """
import os, sys, lessor
client = lessor.connect(*sys.argv[1:])
party = client.party("web")
with party.announce(b"parent"):
    (before,) = party.members()
    if pid := os.fork():
        assert os.waitpid(pid, 0)[1] == 0
    client.ping()
    assert party.members() == [before]
"""
    command = [sys.executable, *ALLOW_FORK, "-c", program, node.endpoints, client.namespace]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, result.stderr) == (0, "")


def test_a_standing_claim_outlasts_an_outage_and_a_refusal_and_can_stop_during_either(monkeypatch):
    world, errors = World(), []
    client = world.client()
    claim = Claim("default", (Resource(("web",), Mode.READ),), "me", b"", 3_000, FOREVER, False)
    standing = StandingClaim(
        client.protocol,
        claim,
        subscribe=lambda lease, hook: setattr(lease, "on_change", hook),
        on_change=lambda _: None,
        on_error=errors.append,
    )
    world.finish(world.client().acquire("other", 3_600_000))
    client.begin(lambda _: standing.start())
    world.until(lambda: standing.is_held)
    with monkeypatch.context() as patch:
        patch.setattr(limits, "CLAIMS_MAX", 1)
        world.depose()
        world.run(60_000)
        client.begin(lambda _: standing.set_data(b"changed"))
        world.elect(2)
        world.run(60_000)
        assert (len(world.claims()), 3 < len(errors) < 20) == (1, True)
    world.run(6_000)
    assert [claim.data for claim in world.claims()[1:]] == [b"changed"]
    world.depose()
    world.run(60_000)
    client.begin(lambda _: standing.stop())
    world.elect(1)
    world.run(60_000)
    assert len(world.claims()) == 1


def test_an_election_does_not_take_shared_holders_for_candidates(client):
    election = client.election("web")
    with client.party("web").join(b"member"):
        assert (election.leader(), election.candidates()) == (None, [])
    with client.lock(lessor.units("web", 1, limit=2)):
        assert (election.leader(), election.candidates()) == (None, [])
    with client.lock_all(["web", "other"], data=b"leader"):
        assert election.leader().value == b"leader"
