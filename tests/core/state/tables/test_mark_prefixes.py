"""A query for the marks below a path finds all of them, and does not scan the others (P10)."""

from dataclasses import replace
from random import Random

import pytest

from lessor.core import limits
from lessor.core.state.commands.access import all_visible
from lessor.core.state.containers import sorted_set
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import MarkRecord
from lessor.core.state.tables.marks import prefixes as mark_prefixes
from lessor.core.wire.commands import ListMarks
from lessor.core.wire.resources import Resource

from ....support.marks import mark
from ...support.quotas import Marked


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


@pytest.mark.slow
@pytest.mark.parametrize("buckets", [1, 3, 1000])
def test_the_index_yields_each_mark_below_a_path_once_and_in_order(monkeypatch, buckets):
    for name, value in {"BUCKETS": buckets, "DEPTH_MAX": 2}.items():
        monkeypatch.setattr(mark_prefixes, name, value)
    monkeypatch.setattr(sorted_set, "CHUNK_SIZE", 3)
    rng, state = Random(buckets), StateMachine()
    marks = state.marks
    for token in range(1, 400):
        namespace, path = rng.choice("mn"), tuple(rng.choices("ab", k=rng.randrange(5)))
        units = int(marks.find(namespace, path) is not None)
        marks.insert([MarkRecord(token, namespace, path, units, 0, 1, "", b"", 1, 0, "")])
        if rng.random() < 0.7:
            marks.remove(rng.choice(marks.records()), "", "")
        after = rng.randrange(token)
        below = [
            each.token for each in marks.records() if (each.namespace, each.path[: len(path)]) == (namespace, path)
        ]
        page = state.queries.evaluate(ListMarks(namespace, path, True, after, 400), all_visible)
        assert [each.token for each in page.marks] == [each for each in below if each > after]
    for record in marks.records():
        marks.remove(record, "", "")
    assert not marks._prefixes._buckets
