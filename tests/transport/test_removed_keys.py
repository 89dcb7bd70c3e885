"""The guard of an encrypted port closes the connection of a removed key, and no other.

Events wait in the guard's monitor for up to a second, so they can be older than a message that has been read.
"""

from contextlib import ExitStack, closing

import pytest

from lessor.core import limits
from lessor.transport.ingress.authentication import KeyAuthenticator
from lessor.transport.ingress.guard import IngressGuard
from lessor.transport.ingress.inspection import iter_connections
from lessor.transport.security.keys import KeyDirectory, make_key
from lessor.transport.sockets import bind_router, close_monitor, connect_monitored_dealer, make_context, send

from ..support.keyed import context_with
from ..support.platforms import needs_linux
from ..support.waiting import until
from .guards import FakeCounters

pytestmark = needs_linux("socket introspection")


class KeyedPort:
    """A guarded port that is read and checked only when the test says so."""

    def __init__(self, stack, root, endpoint):
        for name in ("service", "node-1", "alice"):
            make_key(root, name)
        self.root, self.keys, self.counts = root, KeyDirectory(root, 1), FakeCounters()
        context = stack.enter_context(make_context(self.keys.credentials))
        authenticator = KeyAuthenticator(context, self.keys, self.counts)
        stack.callback(authenticator.stop)
        authenticator.serve()
        self.socket = stack.enter_context(bind_router(context, endpoint, clients=True))
        self.guard = stack.enter_context(closing(IngressGuard(self.socket, self.counts)))
        self.client, self.monitor = connect_monitored_dealer(
            stack.enter_context(context_with(root / "alice.key")), endpoint
        )
        until(lambda: send(self.client, [b"dropped"]), "the connection")
        assert self.socket.poll(60_000)

    def list_descriptors(self):
        return [fd for fd, _ in iter_connections(self.socket.addresses)]

    def remove_key(self):
        (self.root / "alice.pub").unlink()
        self.keys.refresh()


@pytest.fixture
def port(tmp_path, endpoint, monkeypatch):
    """A port with an unread message from alice."""
    monkeypatch.setattr(limits, "REMOVED_KEY_LINGER_S", 0)
    with ExitStack() as stack:
        yield KeyedPort(stack, tmp_path, endpoint)


@pytest.mark.parametrize("is_reused", [False, True], ids=["new descriptor", "reused descriptor"])
def test_the_connection_is_closed_even_if_the_guard_has_yet_to_learn_of_it(port, is_reused):
    if is_reused:  # an earlier connection had this number, and the guard has not yet seen it end
        port.guard._track(*port.list_descriptors())
    port.remove_key()
    assert not list(port.guard.iter_messages())
    port.guard.check()
    assert port.counts["keys_removed"] == 1


def test_a_connection_that_has_ended_leaves_no_close_for_the_next_one_with_its_descriptor(port):
    port.remove_key()
    close_monitor(port.client, port.monitor)
    port.client.close()
    until(lambda: not port.list_descriptors(), "the end of the connection")
    assert not list(port.guard.iter_messages())
    assert not port.guard._close_at
