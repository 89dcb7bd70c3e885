"""A listener can be paused without privileges."""

import errno
import socket

import pytest

from lessor.transport.ingress import packet_drop
from lessor.transport.ingress.admission import AdmissionControl

from ..support.platforms import needs_linux

pytestmark = needs_linux("socket options")


def refuse(_):
    raise OSError(errno.EPERM, "Operation not permitted")


@pytest.mark.parametrize("filters", ["as configured", "refused"])
@pytest.mark.parametrize(("bound", "host"), [("127.0.0.1",) * 2, ("::1",) * 2, ("::ffff:127.0.0.1", "127.0.0.1")])
def test_a_paused_listener_keeps_its_connections_and_accepts_no_others(bound, host, filters, monkeypatch):  # P10
    if filters == "refused":
        monkeypatch.setattr(packet_drop, "_attach_filter", refuse)
    options = {"family": socket.AF_INET6, "dualstack_ipv6": True} if ":" in bound else {}
    try:
        listener = socket.create_server((bound, 0), **options)
    except OSError, ValueError:
        pytest.skip("IPv6 is not available")
    address = host, listener.getsockname()[1]
    with listener, socket.create_connection(address) as early, listener.accept()[0] as accepted:
        for _ in range(2):
            try:
                resume = packet_drop.drop_packets(listener.fileno())
            except OSError as error:
                if filters == "refused" and error.errno == errno.ENOPROTOOPT:
                    pytest.skip("this kernel was built without TCP signatures")
                raise
            with pytest.raises(TimeoutError):
                socket.create_connection(address, 0.1)
            early.send(b"x")
            assert accepted.recv(1) == b"x"
            resume()
            socket.create_connection(address, 60).close()


def test_a_port_that_cannot_be_paused_says_so_once(monkeypatch, caplog):
    monkeypatch.setattr(packet_drop, "_attach_filter", refuse)
    monkeypatch.setattr(packet_drop, "_require_signature", refuse)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        admission = AdmissionControl(7411, (listener.fileno(),), peers_only=False)
        for _ in range(2):
            admission.hold()
            assert not admission._blocked
            admission.release()
    [record] = caplog.records
    assert record.levelname == "WARNING"
    assert "CAP_NET_ADMIN" in record.message
