"""The statements that a locked transaction sends to its database, and the leases that it confirms with the service."""

import pytest

from lessor.adapters import fences
from lessor.fencing import connections

from .sites import NAME, make_site, site_cases

RC, RR, SERIALIZABLE = None, "REPEATABLE READ", "SERIALIZABLE"

EXPECTED = {
    # The statements and the confirmations for a name and for a lease. Each child also checks that its parent is locked.
    ("postgresql", RC, 0): {"name": (2, 0), "lease": (2, 2)},
    ("postgresql", RC, 100): {"name": (202, 0), "lease": (202, 2)},
    ("postgresql", RR, 0): {"name": (7, 2), "lease": (7, 2)},
    ("postgresql", RR, 100): {"name": (707, 2), "lease": (707, 2)},
    ("postgresql", SERIALIZABLE, 0): {"name": (6, 2), "lease": (6, 2)},
    ("postgresql", SERIALIZABLE, 100): {"name": (606, 2), "lease": (606, 2)},
    ("sqlite", None, 0): {"name": (7, 0), "lease": (6, 2)},
    ("sqlite", None, 100): {"name": (1107, 0), "lease": (1106, 2)},
}
STACKS = [("postgresql", level, "django session+psycopg") for level in (RC, RR, SERIALIZABLE)]


@pytest.fixture(params=site_cases([*STACKS, ("sqlite", None, "django")]))
def site(request, observer):
    return make_site(request)


@pytest.mark.parametrize("children", [0, 100])
@pytest.mark.parametrize("under", ["name", "lease"])
def test_nothing_is_repeated_without_need(site, observer, monkeypatch, children, under):
    target = NAME if under == "name" else observer.acquire(NAME, ttl=600)
    statements, confirmations, ask, run = [], [], fences.ask_if_held, connections._open_cursor
    with site.open() as transaction:
        transaction.lock(target, ttl=600)  # the first transaction also looks for a pooler
        transaction.commit()
        monkeypatch.setattr(fences, "ask_if_held", lambda *call: confirmations.append(call) or ask(*call))
        monkeypatch.setattr(connections, "_open_cursor", lambda *call: statements.append(call) or run(*call))
        transaction.lock(target, ttl=600)
        for child in range(children):
            transaction.lock((*NAME, child))
        transaction.commit()
    assert (len(statements), len(confirmations)) == EXPECTED[site.database.kind, site.isolation, children][under]
