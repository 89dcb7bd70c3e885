"""Runs each compatibility test three ways: undisturbed, and with a full restart or an election after each command."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from lessor.storage.directory import DataDirectory

from ..storage.histories import ALICE
from .service import MODES, Service, User


@pytest.fixture(autouse=True, params=[MODES[0], *[pytest.param(way, marks=pytest.mark.deep) for way in MODES[1:]]])
def service(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Service]:
    if request.param != "restarted":
        service = Service(request.param)
        yield service
    else:
        with DataDirectory(tmp_path / "data", ALICE) as directory, directory.open_lease_tables() as tables:
            service = Service(request.param, tables)
            yield service
    service.check()


@pytest.fixture
def anna(service: Service) -> User:
    return service.user("anna")


@pytest.fixture
def ben(service: Service) -> User:
    return service.user("ben")


@pytest.fixture
def carl(service: Service) -> User:
    return service.user("carl")
