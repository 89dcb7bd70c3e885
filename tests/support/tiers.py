"""Splits the cases of a test between `make test`, `make slow` and `make deep`."""

import pytest

ParameterSet = type(pytest.param())

MAIN_DRIVERS = ("django", "psycopg", "asyncpg")
"""For PostgreSQL: Django's backend, and SQLAlchemy's usual blocking and asyncio drivers."""


def database_tier(kind, stack="psycopg"):
    """Return the marks of a case on this database. Deep tests run only at night, so the common setups are slow."""
    if kind == "sqlite":
        return []
    is_common = kind == "postgresql" and stack.rpartition("+")[2] in MAIN_DRIVERS
    return [pytest.mark.slow if is_common else pytest.mark.deep]


def mostly_slow(cases, keep=1):
    """Return the cases for `parametrize`, marked as slow except for the first `keep`, or for those listed in `keep`."""
    return _mark_all_but(cases, keep, pytest.mark.slow)


def mostly_deep(cases, keep=1):
    """Like `mostly_slow`, for a slow test whose cases are too expensive to run them all for every commit."""
    return _mark_all_but(cases, keep, pytest.mark.deep)


def _mark_all_but(cases, keep, mark):
    cases = list(cases)
    kept = cases[:keep] if isinstance(keep, int) else list(keep)
    assert all(case in cases for case in kept), "a case to keep does not exist"
    return [case if case in kept else _mark(case, mark) for case in cases]


def _mark(case, mark):
    """A tuple of several items holds several arguments. To pass it as one argument, wrap it in `pytest.param`."""
    if isinstance(case, ParameterSet):
        return pytest.param(*case.values, marks=[*case.marks, mark], id=case.id)
    return pytest.param(*(case if type(case) is tuple and len(case) > 1 else [case]), marks=mark)
