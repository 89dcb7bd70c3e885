"""A wait-for graph in which a task may need only some of several things, such as two names of a pool."""

from collections import defaultdict
from dataclasses import dataclass

Task = tuple[int, int]
"""A session, and the ID of a thread or task in it."""

Choice = dict[Task, int]
"""The tasks that must all finish for one thing to become free, each with its claim that is in the way."""


@dataclass(slots=True)
class _Need:
    task: Task
    missing: int  # how many more of the choices must become free
    choices: list[Choice]


class WaitGraph:
    def __init__(self) -> None:
        self._needs: dict[Task, list[_Need]] = {}
        self._blocked_by: defaultdict[Task, list[tuple[_Need, Choice]]] = defaultdict(list)

    def add_need(self, task: Task, count: int, choices: list[Choice]) -> None:
        """Record that a task cannot finish until `count` of the choices are free."""
        need = _Need(task, count - choices.count({}), choices)
        if need.missing > 0:
            self._needs.setdefault(task, []).append(need)
            for choice in choices:
                for blocker in choice:
                    self._blocked_by[blocker].append((need, choice))

    def find_deadlock(self, origin: Task) -> list[int]:
        """If a task can never finish, return the claims of a shortest cycle through it, last first. Call it once."""
        self._remove_finishing()
        reached_by: dict[Task, tuple[Task, int]] = {}
        tasks = [origin]
        for task in tasks:  # it grows meanwhile
            choices = [choice for need in self._needs.get(task, ()) if need.missing > 0 for choice in need.choices]
            for blocker, claim in (item for choice in choices for item in choice.items()):
                if blocker not in reached_by:
                    reached_by[blocker] = task, claim
                    tasks.append(blocker)
        cycle, task = [], origin
        while task in reached_by:
            task, claim = reached_by.pop(task)
            cycle.append(claim)
        return cycle

    def _remove_finishing(self) -> None:
        unmet = {task: len(needs) for task, needs in self._needs.items()}
        finishing = [task for task in self._blocked_by if task not in unmet]
        for task in finishing:  # it grows meanwhile
            for need, choice in self._blocked_by.get(task, ()):
                del choice[task]
                if not choice:
                    need.missing -= 1
                    if need.missing == 0:
                        unmet[need.task] -= 1
                        if not unmet[need.task]:
                            finishing.append(need.task)
