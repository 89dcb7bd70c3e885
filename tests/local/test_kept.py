"""On a local directory, a lease lasts while the kernel proves that its holder lives, and no longer."""

import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path

import pytest

import lessor
from lessor.platforms.file_locks import HAS_RANGE_LOCKS
from lessor.transport.local import kept_leases

from ..support.holders import kill, spawning
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until

pytestmark = pytest.mark.skipif(not HAS_RANGE_LOCKS, reason="the kernel cannot prove a life here")

TTL = 3

PRELUDE = f"""
import asyncio, ctypes, time, lessor.aio
TTL = {TTL}
client = lessor.connect(sys.argv[1], session_timeout=2)
lessor.configure(endpoints=sys.argv[1])
def hog():
    "Keep the GIL until the test writes a byte."
    libc = ctypes.PyDLL(None)
    libc.write(1, b"hogging\\n", 8)
    libc.read(0, ctypes.create_string_buffer(1), 1)
"""

BLOCKS = {
    "lock": "client.lock('job', ttl=TTL)",
    "default lock": "lessor.lock('job', ttl=TTL)",
    "detached": "client.lock('job', ttl=TTL, detached=True)",
    "with limits": "client.lock('job', ttl=TTL, max_hold=3600, progress_timeout=3600)",
    "no TTL": "client.lock('job', ttl=None)",
    "pool": "lessor.lock_any(['job'], ttl=TTL)",
    "cached": "client.cached_lock('job', ttl=TTL)",
    "semaphore": "lessor.semaphore('job', 1, ttl=TTL)",
}


@pytest.fixture
def spawn(endpoint):
    with spawning(endpoint) as spawn:

        def spawn_with_prelude(program):
            return spawn(PRELUDE + program)

        spawn_with_prelude.command = spawn.command
        yield spawn_with_prelude


@pytest.fixture
def client(endpoint):
    with lessor.connect(endpoint) as client:
        yield client


def outlast_ttl(client):
    """Wait until a lease that nobody renews from now on must have expired, and a session of 2 s too."""
    client.acquire("witness", ttl=TTL + 1, auto_renew=False, detached=True)
    client.wait_free("witness", timeout=60)


def wake(holder):
    holder.stdin.write("\n")
    holder.stdin.flush()
    return holder.stdout.readline().strip()


def in_asyncio(block, body):
    block = block.replace("lessor.", "lessor.aio.")
    connect = "lessor.aio.connect(sys.argv[1], session_timeout=2)"
    return f"async def main():\n  async with {connect} as client, {block}:\n    {body}\nasyncio.run(main())"


@pytest.mark.parametrize(
    ("call", "api"), mostly_deep(mostly_slow([(call, api) for call in BLOCKS for api in ("sync", "aio")]), keep=4)
)
def test_a_holder_that_keeps_the_gil_keeps_its_lease_and_ends_well(spawn, client, call, api):
    holder = spawn(f"with {BLOCKS[call]}: hog()" if api == "sync" else in_asyncio(BLOCKS[call], "hog()"))
    outlast_ttl(client)
    assert client.describe("job")
    assert wake(holder) == "ready"


@pytest.mark.deep
@pytest.mark.parametrize(
    "program",
    mostly_deep(
        [
            "lessor.once('job', keep=600, ttl=TTL)(hog)()",
            "@lessor.aio.once('job', keep=600, ttl=TTL, shield=True)\nasync def work(): hog()\nasyncio.run(work())",
        ]
    ),
    ids=["sync", "aio"],
)
def test_work_under_once_that_keeps_the_gil_sets_its_mark(spawn, client, program):
    holder = spawn(program)
    outlast_ttl(client)
    assert client.describe("job")
    assert wake(holder) == "ready"
    kill(holder)
    lessor.once("job", keep=600, client=client)(lambda: pytest.fail("the work ran again"))()


@pytest.mark.slow
def test_a_stopped_lessor_lock_keeps_its_lease_and_a_killed_one_until_its_ttl_ends(spawn, client, endpoint):
    def start(name):
        options = ["--endpoints", endpoint, "--ttl", f"{TTL}s", name]
        return spawn.command([sys.executable, "-m", "lessor", "lock", *options, "--", "sh", "-c", "echo in; read x"])

    stopped, killed = start("stopped"), start("killed")
    for process in (stopped, killed):
        os.killpg(process.pid, signal.SIGSTOP)
    outlast_ttl(client)
    assert client.describe("stopped")
    assert client.describe("killed")
    with client.watch("killed", since=client.revision()) as watch:
        kill(killed)
        while (event := watch.next(60)).kind == "renewed":
            pass
    assert event.kind == "expired"
    assert "died" not in event.why
    os.killpg(stopped.pid, signal.SIGCONT)
    wake(stopped)
    assert stopped.wait(60) == 0


HOLD = "lease = client.acquire('job', ttl=TTL"
NOT_KEPT = {
    "no renewal": f"{HOLD}, auto_renew=False); hog()",
    "max_hold": f"{HOLD}, max_hold=TTL + 1); hog()",
    "progress_timeout": f"{HOLD}, progress_timeout=1); hog()",
    "max_hold without a TTL": "lease = client.acquire('job', ttl=None, max_hold=TTL); hog()",
    "an idle cached lock without a TTL": "with client.cached_lock('job', ttl=None): pass\nhog()",
    "no pings": "client = lessor.connect(sys.argv[1], session_timeout=2, auto_ping=False)\n"
    "lease = client.acquire('job', ttl=None); hog()",
    "an idle cached lock": "with client.cached_lock('job', ttl=TTL): pass\nhog()",
    "a stopped event loop": "async def take():\n  c = lessor.aio.connect(sys.argv[1])\n"
    "  return c, await c.acquire('job', ttl=TTL)\n"
    "loop = asyncio.new_event_loop(); held = loop.run_until_complete(take())",
    "a closed client": f"{HOLD}, detached=True); client.close(); hog()",
    "a failed client": f"{HOLD}); c = client._connection\n"
    "c.run_step(lambda: c.protocol.fail_all(lessor.Unavailable('broken', indefinite=False))); lease.lost.wait(); hog()",
    "an exec": f"{HOLD}); os.execvp('sh', ['sh', '-c', 'echo replaced; read x'])",
    "a child of os.system": f"{HOLD}); os.system('sleep 600 & echo started'); os._exit(0)",
    "a fork in C": f"{HOLD}); libc = ctypes.PyDLL(None)\nif libc.fork(): os._exit(0)\nhog()",
    "an unreceived grant": "import threading; other = lessor.connect(sys.argv[1]); other.acquire('job', ttl=TTL,"
    " auto_renew=False)\nthreading.Thread(target=lambda: client.acquire('job', ttl=TTL)).start()\n"
    "while not client.waiting(): time.sleep(0.01)\nhog()",
}


@pytest.mark.deep
@pytest.mark.parametrize("case", mostly_deep(NOT_KEPT))
def test_the_ttl_applies_to(spawn, client, case):
    spawn(NOT_KEPT[case])
    assert client.acquire("job", timeout=60)


@pytest.mark.deep
@pytest.mark.parametrize(
    "child",
    mostly_deep(
        ["os.system('true')", "subprocess.run('true')", "os.waitpid(os.fork() or sys.exit(client.close()), 0)"]
    ),
)
def test_a_child_does_not_end_the_proof(spawn, client, child):
    holder = spawn(f"{HOLD}); {child}; hog(); lease.check()")
    outlast_ttl(client)
    assert wake(holder) == "ready"


@pytest.mark.deep
def test_a_lease_that_has_outlived_its_session_is_kept_again(spawn, client):
    holder = spawn("with client.lock('job', ttl=TTL) as lease: hog(); lease.renew(); hog()")
    for said in ("hogging", "ready"):
        outlast_ttl(client)
        assert client.describe("job")
        assert wake(holder) == said


@pytest.mark.deep
def test_a_break_ends_a_kept_lease_and_its_holder_is_told(spawn, client):
    holder = spawn(
        "client = lessor.connect(sys.argv[1], session_timeout=1800)\n"  # only a session is told the cause
        "try:\n  with client.lock('job', ttl=TTL): hog()\nexcept lessor.LeaseLost as e: print(e.loss.name)"
    )
    outlast_ttl(client)
    client.break_lease(client.describe("job")[0].token, "enough")
    assert client.try_acquire("job")
    assert wake(holder) == "BROKEN"


@pytest.mark.deep
def test_a_holder_is_promised_no_more_than_was_granted(spawn, client, directory):
    holder = spawn(f"{HOLD}); hog(); print(lease.expire_time_with_safety_gap(0).timestamp(), flush=True)")
    outlast_ttl(client)
    os.kill(pid := directory.read_record().pid, signal.SIGSTOP)
    try:
        stopped_at = time.time()
        assert stopped_at - TTL < float(wake(holder)) < stopped_at + TTL
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.deep
@pytest.mark.parametrize("ttl", [TTL, None])
def test_a_node_that_starts_asks_the_kernel_before_it_counts_the_downtime(spawn, directory, endpoint, ttl):
    spawn(f"lease = client.acquire('job', ttl={ttl}); client.acquire('other', ttl=TTL, auto_renew=False); hog()")
    os.kill(directory.read_record().pid, signal.SIGKILL)
    killed_at = time.monotonic()
    until(lambda: time.monotonic() > killed_at + TTL + 1, "both leases would have expired")
    with lessor.connect(endpoint) as client:
        assert client.try_acquire("job") is None
        assert client.try_acquire("other")


@pytest.mark.deep
def test_a_loop_that_resumes_keeps_its_lease_even_if_its_first_task_keeps_the_gil(spawn, client):
    holder = spawn(
        "async def take(): return (c := lessor.aio.connect(sys.argv[1])), await c.acquire('job', ttl=TTL)\n"
        "async def work(): hog(); lease.check()\n"
        "with asyncio.Runner() as runner:\n"
        "  _, lease = runner.run(take())\n"
        "  while not lease._record.is_loop_stopped: time.sleep(0.01)\n"
        "  time.sleep(0.2); runner.run(work())"
    )
    outlast_ttl(client)
    assert wake(holder) == "ready"


def outwait_node(client, directory, looks="lease.held"):
    """Return the work of a holder that stops its node until the lease is lost."""
    client.revision()
    node = directory.read_record().pid
    return (
        f"os.kill({node}, {signal.SIGSTOP:d})\n    while {looks}: time.sleep(0.01)\n"
        f"    os.kill({node}, {signal.SIGCONT:d}); hog(); print(lease.held, flush=True); hog()"
    )


@pytest.mark.deep
@pytest.mark.parametrize("looks", mostly_deep(["lease.held", "not lease._record.has_lapsed"]), ids=["seen", "unseen"])
def test_a_node_that_wakes_too_late_does_not_revive_a_lease(spawn, client, directory, looks):
    work = "lease = await client.acquire('job', ttl=TTL); " + outwait_node(client, directory, looks)
    holder = spawn(in_asyncio("client.lock('other')", work))
    assert client.acquire("job", timeout=60)
    assert wake(holder) == "False"


@pytest.mark.slow
@pytest.mark.parametrize("api", mostly_deep(["sync", "aio"]))
def test_a_block_that_was_told_of_a_loss_keeps_others_out_until_it_ends(spawn, client, directory, api):
    block, work = "client.lock('job', ttl=TTL) as lease", outwait_node(client, directory)
    program = f"with {block}:\n    {work}" if api == "sync" else in_asyncio(block, work)
    holder = spawn(f"try: exec({program!r})\nexcept lessor.LeaseLost: print('lost', flush=True)")
    outlast_ttl(client)
    assert client.try_acquire("job") is None
    assert wake(holder) == "False"
    assert holder.stdout.readline() == "hogging\n"
    assert wake(holder) == "lost"
    assert client.acquire("job", timeout=60)


@pytest.mark.deep
def test_a_block_that_was_told_of_a_loss_keeps_nobody_out_once_its_loop_has_stopped(spawn, client, directory):
    work = outwait_node(client, directory).partition("; hog()")[0]
    holder = spawn(
        "import threading\n"
        "async def main():\n  async with lessor.aio.lock('job', ttl=TTL) as lease:\n"
        f"    {work}\n"
        "    await lease.lost.wait(); loop.stop(); await loop.create_future()\n"
        "loop = asyncio.new_event_loop(); task = loop.create_task(main()); loop.run_forever()\n"
        "print('stopped', flush=True); threading.Event().wait()"
    )
    assert client.acquire("job", timeout=60)
    assert holder.poll() is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("api", "first", "ttl"),
    mostly_deep(list(product(["sync", "aio"], ["the holder", "its engine"], [TTL, None])), keep=4),
)
def test_a_block_ends_well_after_the_whole_host_has_paused(spawn, client, directory, api, first, ttl):
    """The holder resumes first, and `first` finds the deadline passed. Only then does the node resume."""
    client.revision()
    node = directory.read_record().pid
    notice = "threading.Thread(target=lease.check).start()" if first == "the holder" else "pass"
    work = (
        f"os.kill({node}, {signal.SIGSTOP:d}); hog(); {notice}\n"
        "    while not (lease._record.node_grace[1] > lessor.client.clock.now_ms() or lease._record.has_lapsed):"
        " time.sleep(0.01)\n"
        "    assert lease.expire_time_with_safety_gap(0).timestamp() <= time.time()\n"
        f"    os.kill({node}, {signal.SIGCONT:d}); print(lease.held, flush=True); hog()"
    )
    block = f"client.lock('job', ttl={ttl}) as lease"
    patience = "import threading; lessor.client.sansio.held_leases.NODE_GRACE_MS = 200_000\n"
    try:
        holder = spawn(patience + (f"with {block}:\n    {work}" if api == "sync" else in_asyncio(block, work)))
        paused_at = time.monotonic()
        until(lambda: time.monotonic() > paused_at + TTL + 0.5, "the holder's deadline has passed")
        assert wake(holder) == "True"
    finally:
        os.kill(node, signal.SIGCONT)
    assert holder.stdout.readline() == "hogging\n"
    assert client.try_acquire("job") is None
    assert wake(holder) == "ready"


@pytest.mark.slow
def test_a_dead_holder_leaves_no_file(spawn, client, directory):
    client.revision()
    kill(spawn(f"{HOLD})"))
    client.close()
    until(lambda: not list(directory.sessions.iterdir()), "the files are gone")


def test_a_time_limit_applies_to_its_own_lease_and_can_be_postponed(tmp_path):
    def find_kept(now_ms):
        program = (
            "import sys, pathlib; from lessor.transport.local.kept_leases import find_kept\n"
            f"print(*find_kept(pathlib.Path(sys.argv[1]), (7, 0), range(1, 5), {now_ms}))"
        )
        return subprocess.check_output([sys.executable, "-c", program, tmp_path], text=True).strip()

    file = kept_leases.ProofFile(tmp_path, (7, 0))
    for token, until_ms in ((1, 500), (2, None), (3, 500), (4, None), (3, 501)):
        file.keep(token, until_ms)
    file.drop(4)
    assert find_kept(500) == "2 3"
    file.remove()


def test_a_reader_never_sees_a_mixture_of_deadlines(tmp_path: Path):
    def write():
        for value in range(1, 200):
            kept_leases.write_deadlines(tmp_path, {(token, 7, 0): value for token in range(value, value + 300)})

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        while not writer.done():
            deadlines = kept_leases.DeadlineReader(tmp_path).read()
            assert (len(deadlines), len(set(deadlines.values()))) in ((0, 0), (300, 1))
        writer.result()


def test_many_leases_are_spread_over_files_and_keep_their_own_limits(tmp_path, monkeypatch):
    """The kernel scans all of a file's locks for each question, and merges only those of adjacent tokens."""
    monkeypatch.setattr(kept_leases, "_LEASES_PER_FILE", 10)
    file, tokens = kept_leases.ProofFile(tmp_path, (7, 0)), range(1, 4_000, 2)
    for token in tokens:
        file.keep(token, 500 if token % 3 == 0 else None)
    for token in tokens[::5]:
        file.drop(token)
    for token in (9, 3_009):  # there is room in the first file again
        file.keep(token, 501)
    file.drop(3_013)
    program = (
        "import sys, pathlib; from lessor.transport.local import kept_leases; folder = pathlib.Path(sys.argv[1])\n"
        "kept_leases.remove_unused(folder); print(*kept_leases.find_kept(folder, (7, 0), range(1, 4_000), 500))"
    )
    kept = map(int, subprocess.check_output([sys.executable, "-c", program, tmp_path], text=True).split())
    assert sorted(kept) == sorted({token for token in tokens if token % 3} - {*tokens[::5], 3_013} | {9, 3_009})
    assert len(list(tmp_path.iterdir())) == 32
    file.remove()
    file.keep(5_001)
    assert not list(tmp_path.iterdir())


def test_a_lease_is_kept_even_if_its_overflow_file_cannot_be_created(tmp_path, monkeypatch):
    monkeypatch.setattr(kept_leases, "_LEASES_PER_FILE", 0)
    file = kept_leases.ProofFile(tmp_path, (7, 0))
    (tmp_path / "alive-7-0-0").touch()  # as another thread may just have done
    file.keep(1)
    program = (
        "import sys, pathlib; from lessor.transport.local import kept_leases\n"
        "print(*kept_leases.find_kept(pathlib.Path(sys.argv[1]), (7, 0), [1, 2], 500))"
    )
    assert subprocess.check_output([sys.executable, "-c", program, tmp_path], text=True).split() == ["1"]
    file.remove()
