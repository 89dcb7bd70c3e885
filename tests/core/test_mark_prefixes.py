"""A query for the marks below a path finds all of them, and does not scan the others (P10)."""

from dataclasses import replace
from random import Random

import pytest

from lessor.core import limits
from lessor.core.state import mark_prefixes, sorted_set
from lessor.core.state.mark_index import MarkIndex
from lessor.core.state.records import MarkRecord
from lessor.core.wire.commands import ListMarks
from lessor.core.wire.resources import Resource

from ..support.marks import mark
from ..support.quotas import Marked


def test_one_page_covers_a_name_however_many_other_marks_there_are(monkeypatch):
    service = Marked()
    for path in [*(("webhook", str(number)) for number in range(30)), ("job", "period")]:
        service.run(replace(mark("a"), resources=(Resource(path),)))
    monkeypatch.setattr(limits, "LIST_SEARCH_MAX", 3)
    for namespace, path, count in [
        ("default", ("free",), 0),
        ("default", ("webhook", "free"), 0),
        ("default", ("webhook", "7"), 1),
        ("default", ("job",), 1),
        ("other", (), 0),
    ]:
        for limit in (0, 9):
            page = service.run(ListMarks(namespace, path, True, 0, limit))
            assert (page.count, page.cursor) == (count, 0)


@pytest.mark.parametrize("buckets", [1, 3, 1000])
def test_the_index_yields_each_mark_below_a_path_once_and_in_order(monkeypatch, buckets):
    monkeypatch.setattr(mark_prefixes, "_list_buckets", mark_prefixes._list_buckets.__wrapped__)
    for name, value in {"BUCKETS": buckets, "DEPTH_MAX": 2}.items():
        monkeypatch.setattr(mark_prefixes, name, value)
    monkeypatch.setattr(sorted_set, "CHUNK_SIZE", 3)
    rng, index = Random(buckets), MarkIndex("n")
    for token in range(1, 400):
        path = tuple(rng.choices("ab", k=rng.randrange(5)))
        rest = {"since_ms": 0, "ends_at_ms": 1, "holder": "", "data": b"", "claim": 1, "session": 0, "owner": ""}
        index.add([MarkRecord(token=token, namespace="n", path=path, units=int(path in index.names), **rest)])
        if rng.random() < 0.7:
            index.remove(rng.choice(list(index.by_token.values())))
        after = rng.randrange(token)
        below = [each.token for each in index.by_token.values() if each.path[: len(path)] == path]
        found = [each for each in index.tokens_after(path, after) if each in below]
        assert found == [each for each in below if each > after]
    for record in list(index.by_token.values()):
        index.remove(record)
    assert not index._prefixes._buckets
