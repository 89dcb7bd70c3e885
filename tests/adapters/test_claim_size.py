"""A locked transaction says what to do about too many names, or none."""

import pytest

import lessor

from ..support import databases
from .sites import Site

pytestmark = pytest.mark.usefixtures("observer")


@pytest.mark.parametrize("stack", ["django", "session+pysqlite", "session+aiosqlite"])
@pytest.mark.parametrize(("count", "advice"), [(65, "lock their parent"), (0, "skip the lock")])
def test_the_advice_for_a_computed_list_of_names(request, stack, count, advice):
    with Site(databases.create("sqlite", request), stack, None).open() as transaction:
        transaction.migrate()
        with pytest.raises(lessor.BadRequest, match=advice):
            transaction.lock([lessor.write("stock", number) for number in range(count)])
        transaction.rollback()
        transaction.lock("stock")
        transaction.commit()
