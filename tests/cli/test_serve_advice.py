"""A single server suggests another `--port` only if that can help."""

import socket
from argparse import Namespace
from pathlib import Path

import pytest

from lessor.actors.node import NodeConfig
from lessor.actors.service import run_service
from lessor.cli.commands.serve_single import explain_error
from lessor.core.endpoints import LOOPBACK
from lessor.transport.ports import AddressInUse, reserve_base_port


def fail_to_start(data: Path, port: int, http_address: tuple[str, int] | None = None) -> AddressInUse:
    config = NodeConfig(1, {1: ""}, data, bind=LOOPBACK, bind_port=port)
    with pytest.raises(AddressInUse) as caught, run_service(config, lambda *_: None, http_address=http_address):
        pass
    return caught.value


def test_another_port_is_suggested_if_a_port_of_the_node_is_taken(tmp_path: Path) -> None:
    with reserve_base_port() as port, socket.create_server((LOOPBACK, port + 1)):
        error = fail_to_start(tmp_path, port)
    advice = f"{error} Stop it, or choose another port, as in: lessor serve"
    assert explain_error(error, Namespace(dev=True, is_short_form=False, port=port)) == (
        f"{advice} --dev --port {port + 10}"
    )
    assert explain_error(error, Namespace(dev=False, is_short_form=True, port=port)) == (
        f"{advice} --data DIR --port {port + 10}"
    )
    assert explain_error(error, Namespace(dev=False, is_short_form=False, port=None)) == str(error), "a member has none"


def test_another_port_is_not_suggested_if_the_monitoring_port_is_taken(tmp_path: Path) -> None:
    with reserve_base_port() as port, socket.create_server((LOOPBACK, 0)) as taken:
        error = fail_to_start(tmp_path, port, taken.getsockname())
    assert explain_error(error, Namespace(dev=True, is_short_form=False, port=port)) == str(error)
