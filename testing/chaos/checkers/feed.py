"""Checks of the event feed, as several observers received it. Events are in the order of the log."""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from ..history import OK, READ, UNITS, UNKNOWN, Acquire, Claimed, Ended, Gap, Put, Record, Told, of_kind
from ..names import OBSERVER, is_probe
from .verdict import Verdict, Violation, by_token, conflict, shown

ENDS: Final = frozenset({"released", "expired", "broken"})
LEAVES: Final = frozenset({"cancelled", "timed_out"}) | ENDS


class _Claims:
    """What the clients claimed. An event names only one path, and a client may not know the token."""

    def __init__(self, history: list[Record]) -> None:
        acquires = of_kind(history, Acquire)
        self._granted = by_token(acquires)
        self._least: dict[tuple[str, tuple[str, ...]], Claimed] = {}
        for acquire in acquires:
            for each in acquire.wanted:
                least = self._least.get((acquire.client, each.path), each)
                self._least[acquire.client, each.path] = min(least, each, key=lambda one: (one.mode != READ, one.count))

    def of(self, told: Told) -> tuple[Claimed, ...]:
        """Return the resources of a claim; without an answer, the least that its client ever claimed there."""
        if told.token in self._granted:
            return self._granted[told.token].wanted
        least = self._least.get((told.holder, told.path))
        return () if least is None else (least,)

    def answered(self, token: int) -> float:
        """Return when the client was told of its grant, 0 if it was not."""
        return self._granted[token].returned if token in self._granted else 0.0


def exclusion(history: list[Record]) -> Verdict:
    """Find a grant during a conflicting one, by the order of events alone, without any clock."""
    claims = _Claims(history)
    found: list[Violation] = []
    checked = 0
    for told in _unbroken(history):
        held: dict[int, tuple[Claimed, ...]] = {}
        for each in told:
            if each.event in ENDS:
                held.pop(each.token, None)
            wanted = claims.of(each)
            if each.event != "granted" or not wanted:
                continue
            checked += 1
            at = claims.answered(each.token)
            for token, theirs in held.items():
                both = conflict(wanted, theirs)
                if both:
                    text = f"{shown(both[0].path)} was granted under token {each.token} while {token} held it"
                    found.append(Violation(at, text))
            held[each.token] = wanted
            found += [
                Violation(at, f"token {each.token} got units of {shown(mine.path)} beyond its limit of {mine.limit}")
                for mine in wanted
                if mine.mode == UNITS and _units(mine.path, held.values()) > mine.limit
            ]
    return Verdict("one holder, by the tokens that were granted", checked, tuple(found))


def _units(path: tuple[str, ...], held: Iterable[tuple[Claimed, ...]]) -> int:
    return sum(each.count for wanted in held for each in wanted if each.mode == UNITS and each.path == path)


def fairness(history: list[Record]) -> Verdict:
    """Find a claim that was granted before a conflicting claim that was queued earlier."""
    claims = _Claims(history)
    found: list[Violation] = []
    checked = 0
    for told in _unbroken(history):
        wanted = {each.claim: claims.of(each) for each in told if each.event in {"queued", "granted"}}
        queue: dict[int, tuple[Claimed, ...]] = {}
        for each in told:
            if each.event in LEAVES:
                queue.pop(each.claim, None)
            elif each.event == "queued":
                queue[each.claim] = wanted[each.claim]
            elif each.event == "granted":
                checked += 1
                for earlier, theirs in queue.items():
                    # claims are numbered in log order; the event of its queueing may be missing
                    if earlier < each.claim and _ordered(wanted[each.claim], theirs):
                        text = f"claim {each.claim} of {each.holder} overtook claim {earlier} for {shown(each.path)}"
                        found.append(Violation(claims.answered(each.token), text))
                queue.pop(each.claim, None)
    return Verdict("first come, first served", checked, tuple(found))


def _ordered(one: tuple[Claimed, ...], other: tuple[Claimed, ...]) -> bool:
    units = {each.path for each in one if each.mode == UNITS} & {each.path for each in other if each.mode == UNITS}
    return bool(units) or conflict(one, other) is not None


def one_effect(history: list[Record]) -> Verdict:
    """Find a request that took effect twice: more grants or writes than requests."""
    acquires, puts = of_kind(history, Acquire), of_kind(history, Put)
    found: list[Violation] = []
    told = [each for piece in _unbroken(history) for each in piece]
    if told:
        grants = Counter(each.token for each in told if each.event == "granted")
        found += [
            Violation(0.0, f"token {token} was granted {times} times") for token, times in grants.items() if times > 1
        ]
        found += _unexplained(told, acquires)
        written = Counter(shown(each.path) for each in told if each.event == "written")
        requested = Counter(put.name for put in puts if put.outcome in {OK, UNKNOWN})
        found += [
            Violation(0.0, f"{times} writes of register {name} took effect, but only {requested[name]} were requested")
            for name, times in written.items()
            if times > requested[name]
        ]
    return Verdict("each request takes effect once", len(acquires) + len(puts), tuple(dict.fromkeys(found)))


def _unexplained(told: list[Told], acquires: list[Acquire]) -> Iterator[Violation]:
    """Find grants that no client knows, and no request explains.

    A request may have a grant that its answer does not name: if it failed, or if that grant had expired before the
    client heard of it, so that the client asked again.
    """
    known = by_token(acquires)
    explained: Counter[tuple[str, tuple[str, ...]]] = Counter()
    for acquire in acquires:
        times = int((acquire.returned - acquire.called) / acquire.ttl) + (acquire.outcome != OK)
        explained.update({(acquire.client, each.path): times for each in acquire.wanted})
    unknown = Counter((each.holder, each.path) for each in told if each.event == "granted" and each.token not in known)
    for (client, path), times in unknown.items():
        if times > explained[client, path]:
            text = f"{shown(path)} was granted to {client} more often than requested: {times - explained[client, path]}"
            yield Violation(0.0, text)


def complete(history: list[Record]) -> Verdict:
    """Find events that an observer missed, received twice or out of order, or differently from another observer."""
    told: dict[str, list[Told]] = defaultdict(list)
    told.update({each.process: [] for each in of_kind(history, Ended) if each.process.startswith(OBSERVER)})
    for each in of_kind(history, Told):
        told[each.observer].append(each)
    gaps: dict[str, list[Gap]] = defaultdict(list)
    for gap in of_kind(history, Gap):
        gaps[gap.observer].append(gap)
    found: list[Violation] = []
    every: dict[int, Told] = {}
    for observer, events in told.items():
        last = 0
        for each in events:
            if each.revision <= last:
                found.append(Violation(0.0, f"{observer} received revision {each.revision} after {last}"))
            last = each.revision
            first = every.setdefault(each.revision, each)
            if _content(first) != _content(each):
                text = f"{observer} received a different revision {each.revision} than {first.observer}"
                found.append(Violation(0.0, text))
    for observer, events in told.items():
        seen = {each.revision for each in events}
        found += [
            Violation(0.0, f"{observer} never received revision {revision} ({every[revision].event})")
            for revision in every.keys() - seen
            if not any(gap.first <= revision <= gap.last for gap in gaps[observer])
        ]
    if any(not gaps[observer] for observer in told):
        granted = {each.token for each in every.values() if each.event == "granted"}
        found += [
            Violation(each.returned, f"no observer received the grant of token {each.token} to {each.client}")
            for each in of_kind(history, Acquire)
            if each.token and each.token not in granted and not is_probe(each.wanted[0].path)
        ]
        found += [
            Violation(each.returned, f"no observer received revision {each.version}, a write of {each.name}")
            for each in of_kind(history, Put)
            if each.outcome == OK and each.version not in every
        ]
    return Verdict("the event feed is complete", sum(len(events) for events in told.values()), tuple(found))


def _content(told: Told) -> tuple[object, ...]:
    return told.event, told.path, told.token, told.claim, told.holder


def _unbroken(history: list[Record]) -> list[list[Told]]:
    """Return the events of the observer that received most, split where it missed some."""
    told: dict[str, list[Told]] = defaultdict(list)
    for each in of_kind(history, Told):
        told[each.observer].append(each)
    if not told:
        return []
    observer = max(told, key=lambda name: len(told[name]))
    cuts = sorted(gap.last for gap in of_kind(history, Gap) if gap.observer == observer)
    pieces: list[list[Told]] = [[] for _ in range(len(cuts) + 1)]
    for each in told[observer]:
        pieces[bisect_left(cuts, each.revision)].append(each)
    return pieces
