"""Checks of writes: to a store that refuses old tokens, and to the fenced registers of the service."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

from ..history import OK, REFUSED, UNKNOWN, Got, Put, Record, Release, Stored, StoreWrite, of_kind
from .verdict import Verdict, Violation


def fenced_store(history: list[Record]) -> Verdict:
    """Find writes that the store accepted from an old holder, and writes that it lost, repeated or invented."""
    rows = sorted(of_kind(history, Stored), key=lambda each: each.place)
    writes = {write.value: write for write in of_kind(history, StoreWrite)}
    found: list[Violation] = []
    newest: dict[str, Stored] = {}
    for row in rows:
        before = newest.get(row.name)
        if before is not None and row.token < before.token:
            by = writes.get(row.value)
            text = f"{row.name} accepted a write with token {row.token} after one with token {before.token}"
            found.append(Violation(by.called if by else 0.0, text))
        else:
            newest[row.name] = row
    times = Counter(row.value for row in rows)
    for write in writes.values():
        there = times.pop(write.value, 0)
        wrong = {OK: there != 1, REFUSED: there != 0}.get(write.outcome, there > 1)
        if wrong:
            text = f"{write.client} was told {write.outcome!r}, but the store has its write {write.value} {there} times"
            found.append(Violation(write.returned, text))
        if write.outcome == REFUSED and (write.name not in newest or newest[write.name].token <= write.token):
            text = f"{write.name} refused a write with token {write.token}, and has no newer one"
            found.append(Violation(write.returned, text))
    found += [Violation(0.0, f"the store has {value}, which nobody wrote") for value in times]
    return Verdict("the store refuses old tokens", len(writes), tuple(found))


class _Step(NamedTuple):
    """A read or write of a register, with the version that it returned."""

    called: float
    returned: float
    version: int
    writes: bool
    who: str


def registers(history: list[Record]) -> Verdict:
    """Find reads and writes of a register that do not fit into a single order (linearizability).

    A version is the number of a write in that order. So it is enough that a later call sees no older version, and
    writes a newer one.
    """
    puts, gots = of_kind(history, Put), of_kind(history, Got)
    found: list[Violation] = []
    steps: dict[str, list[_Step]] = defaultdict(list)
    written: dict[str, dict[int, Put]] = defaultdict(dict)  # what took effect, by its version
    for put in puts:
        if put.outcome == OK:
            if put.version in written[put.name]:
                found.append(Violation(put.returned, f"two writes of {put.name} got version {put.version}"))
            written[put.name][put.version] = put
            steps[put.name].append(_Step(put.called, put.returned, put.version, True, f"{put.client} wrote"))
    unanswered = {put.data: put for put in puts if put.outcome == UNKNOWN}
    for got in gots:
        steps[got.name].append(_Step(got.called, got.returned, got.version, False, f"{got.client} read"))
        if not got.version:
            continue
        if got.version not in written[got.name] and got.data in unanswered:
            written[got.name][got.version] = unanswered.pop(got.data)  # it took effect once, at an unknown time
        known = written[got.name].get(got.version)
        if known is None or known.data != got.data:
            was = "no write explains that" if known is None else f"it is {known.data!r}"
            text = f"{got.client} read {got.data!r} as version {got.version} of {got.name}, but {was}"
            found.append(Violation(got.returned, text))
    for name, versions in written.items():
        found += _under_old_tokens(name, [put for _, put in sorted(versions.items())], history)
    for name, those in steps.items():
        found += _out_of_order(name, those)
    return Verdict("registers are linearizable", len(puts) + len(gots), tuple(found))


def _under_old_tokens(name: str, puts: list[Put], history: list[Record]) -> Iterator[Violation]:
    """Find writes under a token that a newer one had replaced, or that its client had released."""
    for earlier, put in pairwise(puts):
        if put.token < earlier.token:
            text = f"{name} accepted a write with token {put.token} after one with token {earlier.token}"
            yield Violation(put.returned, text)
    released = {each.token: each.returned for each in of_kind(history, Release) if each.outcome == OK}
    for put in puts:
        if released.get(put.token, put.called) < put.called:
            yield Violation(put.returned, f"{name} accepted a write with token {put.token} after its release")


def _out_of_order(name: str, steps: list[_Step]) -> Iterator[Violation]:
    answered = sorted(steps, key=lambda each: each.returned)
    newest: _Step | None = None
    place = 0
    for step in sorted(steps, key=lambda each: each.called):
        while answered[place].returned < step.called:
            newest = max(newest or answered[place], answered[place], key=lambda each: each.version)
            place += 1
        if newest is not None and (step.version < newest.version or (step.writes and step.version == newest.version)):
            text = f"{step.who} version {step.version} of {name} after {newest.who} version {newest.version}"
            yield Violation(step.returned, text)
