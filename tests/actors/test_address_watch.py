"""A node that is still reachable is not stopped without good reason when its host name gains an address."""

import errno
import socket
from pathlib import Path
from types import SimpleNamespace
from typing import NoReturn

import pytest

from lessor.actors.monitoring import addresses
from lessor.actors.node import NodeConfig
from lessor.transport import ports
from lessor.transport.ports import AddressInUse

OWN, OTHER = "192.0.2.1", "192.0.2.2"


def watch_without_a_leader(monkeypatch: pytest.MonkeyPatch, *, is_supervised: bool) -> None:
    monkeypatch.setattr(addresses, "_get_cached_addresses", lambda _: [OWN, OTHER])
    watch = addresses.AddressWatch(NodeConfig(1, {1: "tcp://h1:7411"}, Path()), [OWN], is_supervised=is_supervised)
    for _ in range(addresses.CHECKS_PER_POLL * addresses.CONFIRMATIONS):
        watch.check(is_ready=False)


def test_only_a_node_that_will_be_restarted_exits(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(addresses, "is_local_address", lambda *_, **__: True)
    watch_without_a_leader(monkeypatch, is_supervised=False)
    assert f"h1 now resolves to {OTHER}" in caplog.text
    with pytest.raises(AddressInUse, match="restart it"):
        watch_without_a_leader(monkeypatch, is_supervised=True)


def test_an_address_that_cannot_be_probed_is_no_reason_to_exit(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object) -> NoReturn:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(ports, "socket", SimpleNamespace(**vars(socket) | {"socket": fail}))
    watch_without_a_leader(monkeypatch, is_supervised=True)
    assert "h1" not in caplog.text
