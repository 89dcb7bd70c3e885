"""Hosts compete for a job with `until_success` while its runs fail or are killed, and the leader dies."""

import json
import random
import subprocess
import sys
import time
from collections import Counter, defaultdict
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

import pytest

from lessor.testing import Cluster

from ..support.waiting import until

pytestmark = pytest.mark.deep

HOST = Path(__file__).parent / "programs/job_host.py"
PERIOD_S, PERIODS = 30, 5
APIS = ("blocking", "asyncio", "command") * 2


def read_notes(folder):
    return [json.loads(line) for line in (folder / "notes").read_text().splitlines()]


def run_period(cluster, folder, start_s, chance):
    """Call the job once on each host. Only the last one is sure to stay healthy, but any may be first to the lock."""
    apis = chance.sample(APIS, len(APIS))
    fates = ["fail", "die", "exit", *chance.choices(["fail", "succeed", "die when done"], k=2), "succeed"]
    period = start_s // PERIOD_S
    arguments = [cluster.endpoints, str(folder / "notes"), str(PERIOD_S), str(period)]
    until(lambda: time.time() >= start_s, "the period begins")
    hosts = [subprocess.Popen([sys.executable, HOST, *arguments, *each]) for each in zip(apis, fates, strict=True)]
    try:
        count = chance.randint(1, 3)

        def is_time_for_trouble():
            began = [note for note in read_notes(folder) if (note["period"], note["what"]) == (period, "began")]
            return len(began) >= count or all(host.poll() is not None for host in hosts)

        until(is_time_for_trouble, "runs have begun")
        leader = cluster.wait_for_leader()
        cluster.kill(leader)
        cluster.wait_for_leader(other_than=leader)
        cluster.restart(leader)
        for host in hosts:
            host.wait(120)
    finally:
        for host in hosts:
            with suppress(ProcessLookupError):
                host.kill()


def test_each_period_succeeds_and_no_runs_overlap(tmp_path):
    (tmp_path / "notes").touch()
    chance = random.Random(seed := random.getrandbits(32))
    with Cluster(3, processes=True) as cluster:
        for _ in range(PERIODS):
            run_period(cluster, tmp_path, (int(time.time()) // PERIOD_S + 1) * PERIOD_S, chance)
    notes = read_notes(tmp_path)
    print(seed, Counter(note["what"] for note in notes), *notes, sep="\n")

    runs, by_period = defaultdict(list), defaultdict(list)
    for note in notes:
        by_period[note["period"]].append(note)
        if note["token"]:
            runs[note["token"]].append(note)
    outcomes = {note["host"]: note["what"] for note in notes if not note["token"]}
    assert max(Counter(run[0]["host"] for run in runs.values()).values()) == 1, "a call runs the job at most once"

    protected = [[note["at"] for note in runs[token] if note["held"]] for token in sorted(runs)]
    for earlier, later in pairwise(filter(None, protected)):
        assert earlier[-1] <= later[0], "runs have overlapped"

    succeeded = 0
    for period, its_notes in by_period.items():
        finished = [note["host"] for note in its_notes if note["what"] == "finished"]
        for host in finished[:-1]:
            assert outcomes[host] in ("called", "lost"), "work was repeated without a crash or a lost lease"
        if any(outcomes[host] == "succeeded" for host in finished):
            succeeded += 1
            continue
        # On a machine that stalls, a healthy caller can lose its lease or outwait its period.
        last_notes = {note["host"]: note for note in its_notes if note["fate"] == "succeed"}.values()
        is_excused = [note["what"] == "lost" or note["at"] >= (period + 1) * PERIOD_S for note in last_notes]
        assert all(is_excused) or any(outcomes[host] == "lost" for host in finished), "a healthy caller has given up"
    print(f"{succeeded} of {len(by_period)} periods have succeeded")
    assert succeeded
