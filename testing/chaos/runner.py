"""A chaos run: clients work during faults, all faults end, and checkers search the history."""

import os
import secrets
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from ...client.sync.client import Client, connect
from ...core.errors import LessorError
from . import history
from .checkers.suite import judge
from .checkers.verdict import Verdict
from .clients import Clients
from .history import Acquire, Ended, Fault, Healed, Record, Recorder, now
from .names import REGISTERS, TTL_S, Place
from .nemesis import Faults, choose
from .nodes import Nodes
from .progress import Teller
from .store import Store

ANSWER_S: Final = 10.0
PATIENCE_S: Final = 60.0
CALM_S: Final = 3.0
"""How long the clients work after all faults have ended. Each of them must be granted a lease."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The settings of a run."""

    endpoints: list[str]
    namespace: str
    seconds: float
    clients: int
    seed: int
    directory: Path
    faults: str = ""
    """Only faults whose name contains this text are caused."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run."""

    began: float
    ended: float
    healed: float
    history: list[Record]
    verdicts: list[Verdict]

    @property
    def kept(self) -> bool:
        """Whether no promise was broken, and at least one lease was granted."""
        return self.grants > 0 and all(verdict.kept for verdict in self.verdicts)

    @property
    def grants(self) -> int:
        """The number of granted leases."""
        return sum(1 for each in self.history if isinstance(each, Acquire) and each.token)

    @property
    def faults(self) -> int:
        """The number of faults that the run caused."""
        return sum(isinstance(each, Fault) for each in self.history)


def run(plan: Plan, nodes: Nodes, tell: Teller) -> Outcome:
    """Run the plan, and tell what happens.

    Raises:
        BadRequest: no fault that is possible in this run has such a name.
        LessorError: the service grants nothing at the start.
        OSError: a history cannot be written.
    """
    with closing(Recorder(plan.directory / "run.jsonl")) as recorder:
        began, healed, ended = _run(plan, nodes, tell, recorder)
    tell("judging the history")
    records = history.read(sorted(plan.directory.glob("*.jsonl")))
    return Outcome(began, ended, healed, records, judge(records))


def _run(plan: Plan, nodes: Nodes, tell: Teller, recorder: Recorder) -> tuple[float, float, float]:
    """Return when the faults began, when all had healed, and when the clients had ended."""
    prefix = f"chaos-{secrets.token_hex(4)}"
    with connect(plan.endpoints, plan.namespace, holder="chaos", request_timeout=ANSWER_S) as client:
        place = Place(
            name="",
            endpoints=plan.endpoints,
            namespace=plan.namespace,
            prefix=prefix,
            seed=plan.seed,
            directory=str(plan.directory),
            parent=os.getpid(),
            since=client.revision(),
        )
        client.acquire(place.probe("first"), TTL_S, timeout=ANSWER_S).release()
        Store(plan.directory / "store.db").close()
        clients = Clients(place, recorder)
        kinds = choose(nodes.kinds() + clients.kinds(), plan.faults, len(nodes.endpoint_of), plan.clients)
        try:
            clients.start(plan.clients)
            _wait_for_grants(plan)
            began = tell.start_clock()
            tell(f"{plan.clients} clients work")
            faults = Faults(kinds, nodes.endpoint_of, plan.clients, Random(plan.seed), recorder, tell)  # noqa: S311 - it has to repeat
            faults.cause_until(began + plan.seconds)
            with _recording_failure(recorder, "the service"):
                client.acquire(place.probe("healed"), TTL_S, timeout=PATIENCE_S).release()
            healed = now()
            recorder.add(Healed(healed))
            tell("everything has healed")
            time.sleep(CALM_S)
            clients.finish()
            last = 0
            with _recording_failure(recorder, "the service"):
                last = client.revision()
            clients.observe_up_to(last)
        finally:
            clients.kill()
            _erase_registers(client, place)
    ended = now()
    tell("the clients have ended; comparing the nodes")
    with _recording_failure(recorder, "the nodes"):
        for state in nodes.states():
            recorder.add(state)
    store = Store(plan.directory / "store.db")
    for row in store.content():
        recorder.add(row)
    store.close()
    return began, healed, ended


@contextmanager
def _recording_failure(recorder: Recorder, who: str) -> Iterator[None]:
    """Record that a request was not answered after all faults had ended, and continue: the checkers report it."""
    try:
        yield
    except LessorError as error:
        recorder.add(Ended(who, f"{type(error).__name__}: {error}"))


def _wait_for_grants(plan: Plan) -> None:
    """Wait until every client works, or has failed to start."""
    until = now() + PATIENCE_S
    files = [plan.directory / f"client-{number}.jsonl" for number in range(1, plan.clients + 1)]
    while now() < until and not all(file.exists() and file.stat().st_size for file in files):
        time.sleep(0.05)


def _erase_registers(client: Client, place: Place) -> None:
    """Remove everything that the run has created in the cluster."""
    for number in range(REGISTERS):
        path = place.path("register", str(number))
        try:
            with client.lock(path, TTL_S, timeout=ANSWER_S) as lease:
                client.erase_register(path, lease.token)
        except LessorError:
            pass  # the checkers, or what ended the run, tell what is wrong
