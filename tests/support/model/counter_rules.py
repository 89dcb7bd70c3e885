"""The promises about the counters of quotas (P16), as naive checks of the step in which old permits merge."""

from collections import Counter
from collections.abc import Iterator

from lessor.core import limits
from lessor.core.wire import causes

from .mark_steps import Mark, Step, is_period


def check_counters(step: Step) -> Iterator[str]:
    """No unit is lost, counted twice, freed early or charged to another key, and old permits take no room."""
    if not step.is_settling:
        return
    before, after = step.before, step.after
    if (units := _sum_units(before.list_current_marks())) != _sum_units(after.list_current_marks()):
        yield f"merging has turned {units} into {_sum_units(after.list_current_marks())}"
    for end_ms in {mark.ends_at_ms for mark in before.marks.values()}:
        if freed := _sum_units(before.marks, end_ms) - _sum_units(after.marks, end_ms):
            yield f"{freed} now end before {end_ms} ms"
    old = {
        token
        for token, mark in before.marks.items()
        if mark.units and is_period(mark.name) and before.set_at_ms[token] + limits.PERMIT_SETTLES_MS <= after.clock_ms
    }
    changed = {token for token, _ in before.marks.items() ^ after.marks.items()}
    if changed - old:
        yield f"the marks {changed - old} have changed, but are no old permits of a quota"
    if any(before.marks[token].ends_at_ms != after.marks[token].ends_at_ms for token in changed & after.marks.keys()):
        yield "a counter has another end than its permit"
    gone = sorted(("unmarked", causes.MERGED, token) for token in before.marks.keys() - after.marks.keys())
    if sorted((event.kind, event.cause, event.token) for event in step.events) != gone:
        yield f"{step.events} do not report {gone}"
    counters = Counter((mark.name, mark.owner) for mark in after.marks.values() if mark.is_counter)
    if max(counters.values(), default=0) > 1 or any(after.marks[t].session for t in changed & after.marks.keys()):
        yield f"a period does not have one counter for each key: {after.marks}"
    may_rest = after.sweeps or any(map(after.is_due, after.marks.values())) or len(changed) >= limits.ENTRY_WORK_MAX
    if not may_rest and (left := [token for token in old & after.marks.keys() if after.marks[token].session]):
        yield f"the permits {left} are old, but have not merged"


def _sum_units(marks: dict[int, Mark], until_ms: int = 0) -> Counter:
    units = Counter()
    for mark in marks.values():
        units[mark.name, mark.owner] += mark.units if mark.ends_at_ms >= until_ms else 0
    return units
