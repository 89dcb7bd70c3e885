"""Forks while holding leases, and checks the client in both processes."""

import logging
import os
import sys

import lessor

logging.getLogger("lessor.client.lock").disabled = True  # it loses leases on purpose
client = lessor.connect(sys.argv[1], sys.argv[2])
lease = client.acquire("x", ttl=60)
seen = []
lease.on_change(lambda lease, state: seen.append(state))
lost = lease.lost
units = client.acquire(lessor.units("seats", 2, limit=2), ttl=60)
over = client.acquire("over", ttl=60)
client.break_lease(over.token, "in the way")
child = os.fork()
if not child:
    assert not lease.held
    assert (lease.state, lease.loss, lease.lost.is_set()) == (lessor.LeaseState.LOST, lessor.Loss.FORK, True)
    assert seen == [], "the parent's callbacks do not run in the child"
    try:
        lease.check()
    except lessor.LeaseLost as error:
        assert "forked" in str(error)
    else:
        raise AssertionError
    assert lease.release() is False

    class Keeper:
        def share_progress(self):
            raise AssertionError("the keeper is the parent's")

    lease._keeper = Keeper()
    lease.progress()
    lease._keeper = None
    for of_the_parent in (lease, units, over):
        for call in (
            of_the_parent.renew,
            of_the_parent.share,
            of_the_parent.erase,
            lambda: of_the_parent.update(b""),
            lambda: of_the_parent.shrink(1),
            lambda: of_the_parent.write(b""),
        ):
            try:
                call()
            except lessor.LeaseLost as error:
                assert error.loss is of_the_parent.loss
            else:
                raise AssertionError(call)
        assert of_the_parent.release() is False
    assert client.holder.endswith(f":{os.getpid()}")
    assert client.try_acquire("x") is None, "the parent still holds it"
    with client.lock("y", ttl=60) as other:
        assert other.held
        assert [view.holder for view in client.describe("y")] == [client.holder]
    kept = client.acquire("z", ttl=60)
    sys.exit(0)  # its end releases what the child holds, and only that
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
assert lease.held and lease.loss is None
lease.renew()
assert [view.name for view in client.leases()] == ["x", "seats"]
assert lease.release() is units.release() is True
