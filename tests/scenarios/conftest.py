"""Adds the `--rewrite` option, which updates the scenario files."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="write into the scenarios what their commands print now")


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    # Without a path argument, pytest loads this file after parsing options, so the option may be undefined.
    return bool(request.config.getoption("--rewrite", default=False))
