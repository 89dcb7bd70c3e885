"""The programs that the guide to `spread` prints or describes do what it says."""

import os
import shutil
import signal
import sys
from collections import Counter

import pytest

from ..docs.manual import example
from ..support.children import read_program
from ..support.processes import has_process_exited
from ..support.project import ROOT
from ..support.tiers import mostly_deep
from ..support.waiting import until
from .recipe import SOON_S

pytestmark = pytest.mark.slow

SHOP = """
def poll(name): pass
async def fetch(name): pass
"""

NEWS = ("feeds", "shards", "news")

needs_setpriv = pytest.mark.skipif(not shutil.which("setpriv"), reason="needs setpriv, from util-linux")


@pytest.fixture
def site(recipe):
    """The guide's files and examples, with an application that logs what it does."""
    site = recipe("checkpoints.py")
    for path in (ROOT / "examples/spread").glob("*.py"):
        site.write(path.name, path.read_text(encoding="utf-8"))
    site.write("shop/__init__.py", read_program(__file__, "spread_shop.py"))
    site.write("chores.py", read_program(__file__, "spread_chores.py"))
    site.write("limited.py", read_program(__file__, "spread_limited.py"))
    site.write("test_checkpoints.py", read_program(__file__, "spread_handler_check.py"))
    site.write("record-feed", f"#!{sys.executable}\nimport shop\nshop.record_feed()\n")
    (site.folder / "record-feed").chmod(0o755)
    return site


def start_replica(site, handler, variables=None, *, shards=("news",)):
    """Run a handler of the guide, which is given as `module.function`."""
    module = handler.partition(".")[0]
    program = f"import lessor, {module}; lessor.spread('feeds', {list(shards)}, {handler}, settle=0)"
    return site.start_unlisted(f'python -c "{program}"', variables)


def run_to_end(site, command):
    process = site.start_unlisted(command)
    assert process.wait(SOON_S) == 0, site.read_output(process)
    return site.read_output(process)


def stop(site, process, status=143):
    process.terminate()
    assert process.wait(SOON_S) == status, site.read_output(process)


def list_details(site, what):
    return [note.token for note in site.notes(what)]


@pytest.mark.deep
def test_a_worker_and_a_server_share_the_feeds_and_release_them_at_sigterm(recipe):
    pytest.importorskip("fastapi")
    site = recipe("worker.py")
    site.write("shop/__init__.py", SHOP)
    feeds, command = example("# feeds.py\n").section()
    site.write("feeds.py", feeds.text)
    site.commands.append(command.text.strip())

    def wait_for_loads(*loads):
        def count():
            views = site.client.describe(("feeds", "shards"))
            return sorted(Counter(view.holder for view in views if not view.waiting).values())

        until(lambda: count() == list(loads), f"loads of {loads}")

    worker, server = site.start("python worker.py"), site.start("uvicorn feeds:app")
    wait_for_loads(1, 2)
    worker.terminate()
    assert worker.wait(SOON_S) == 143
    wait_for_loads(3)
    server.terminate()
    assert server.wait(SOON_S) == -signal.SIGTERM
    assert "Application shutdown complete" in site.read_output(server)
    until(lambda: not site.client.leases(), "every lease to end")
    assert "Traceback" not in site.read_output(worker) + site.read_output(server)


@pytest.mark.deep
def test_the_next_owner_continues_at_the_checkpoint(site):
    site.write("entries", "1 2 3")
    first = start_replica(site, "checkpoints.import_entries")
    until(lambda: site.client.read_register(NEWS).data == b"3", "the first checkpoint")
    stop(site, first)
    site.write("entries", "1 2 3 4 5")
    start_replica(site, "checkpoints.import_entries")
    until(lambda: site.client.read_register(NEWS).data == b"5", "the second checkpoint")
    assert list_details(site, "saved") == ["1", "2", "3", "4", "5"]


@pytest.mark.deep
def test_only_checkpoints_of_deleted_feeds_that_have_stopped_are_erased(site):
    def list_checkpoints():
        return {register.path[-1] for register in site.client.registers(("feeds", "shards"))}

    for name in ("deleted", "stopping", "moving"):  # a shard that moves has no owner for a moment
        with site.client.lock(("feeds", "shards", name)) as lease:
            lease.write(b"7")
    site.write("deleted", "deleted stopping never-started")
    with site.client.lock(("feeds", "shards", "stopping")):
        run_to_end(site, "python erase_checkpoints.py")
    assert list_checkpoints() == {"stopping", "moving"}
    run_to_end(site, "python erase_checkpoints.py")
    assert list_checkpoints() == {"moving"}


@pytest.mark.deep
def test_each_kind_of_work_gets_its_own_handler_and_replica(site):
    def list_owners():
        return {note.token: note.pid for note in site.notes("began")}

    replicas = {site.start_unlisted("python chores.py").pid for _ in range(3)}
    until(lambda: set(list_owners().values()) == replicas, "each replica to run one kind")
    assert set(list_owners()) == {"send_mail:mail", "send_invoices:billing", "update_index:search"}


@pytest.mark.deep
@pytest.mark.parametrize(
    ("ending", "status"), mostly_deep([("return", 0), ("SIGTERM", 143), ("SIGINT", -signal.SIGINT)])
)
def test_a_spread_in_a_thread_uploads_and_stops_its_child_before_the_exit(site, ending, status):
    program = site.start_unlisted("python background.py")
    child = site.wait_for_start(1)
    until(lambda: site.notes("serving"), "the main thread to do its own work")
    if ending == "return":
        site.finish_work()
    else:
        program.send_signal(signal.Signals[ending])
    assert program.wait(SOON_S) == status, site.read_output(program)
    assert list_details(site, "uploaded") == ["ABC"]
    assert has_process_exited(int(child.token))
    assert not site.client.describe(("feeds", "shards"))


@pytest.mark.deep
@pytest.mark.parametrize("options", ["", "--preload", "--threads 2", "--worker-class gevent"])
def test_a_gunicorn_worker_uploads_and_stops_its_child_at_a_reload_and_at_sigterm(site, options):
    pytest.importorskip("gunicorn")
    if "gevent" in options:
        pytest.importorskip("gevent")
    server = site.start_unlisted(f"gunicorn --bind 127.0.0.1:0 --timeout 120 --graceful-timeout 120 {options} shop:app")
    first = site.wait_for_start(1)
    server.send_signal(signal.SIGHUP)
    second = site.wait_for_start(2)
    until(lambda: has_process_exited(first.pid), "the old worker to exit")
    stop(site, server, 0)
    assert site.notes("uploaded") == [("uploaded", "ABC", first.pid), ("uploaded", "ABC", second.pid)]
    assert all(has_process_exited(int(note.token)) for note in (first, second))
    assert not site.client.describe(("feeds", "shards"))
    assert "Traceback" not in site.read_output(server)


@pytest.mark.deep
@pytest.mark.parametrize("obstacle", ["rate limit", "lock"])
def test_a_handler_queues_again_after_a_timeout_and_stops_at_sigterm(site, obstacle):
    def list_waiters():
        return {view.claim for view in site.client.leases() if view.waiting and view.name == "provider"}

    if obstacle == "lock":
        printed = (site.folder / "limited.py").read_text()
        site.write("limited.py", printed.replace('rate_limit("provider", 10, per="63s",', 'lock("provider",'))
        site.client.acquire("provider", ttl="1h")
    else:
        with site.client.rate_limit("provider", 10, per="1h", cost=10):
            pass
    replica = start_replica(site, "limited.follow_within_limit")
    first = until(list_waiters, "the handler to wait")
    until(lambda: list_waiters() - first, "the handler to queue again")
    stop(site, replica)  # the obstacle stays for an hour
    assert not site.notes("polled")
    assert "Traceback" not in site.read_output(replica)


def test_a_handler_uses_the_permits_that_there_are(site):
    start_replica(site, "limited.follow_within_limit", shards=["news", "sports"])
    until(lambda: len(site.notes("polled")) >= 10, "ten calls")


@pytest.mark.deep
@needs_setpriv
def test_a_dead_subprocess_is_restarted_and_a_live_one_is_asked_to_stop(site):
    replica = start_replica(site, "recorder.record")
    os.kill(site.wait_for_start(1).pid, signal.SIGKILL)
    second = site.wait_for_start(2)
    assert "record-feed exited with -9" in site.read_output(replica)
    stop(site, replica)
    assert site.notes("terminated") == [("terminated", "news", second.pid)]
    assert has_process_exited(second.pid)


@needs_setpriv
@pytest.mark.deep
def test_a_subprocess_that_ignores_sigterm_is_killed(site):
    replica = start_replica(site, "recorder.record", {"STUBBORN": "1"})
    child = site.wait_for_start(1)
    stop(site, replica)
    assert has_process_exited(child.pid)


@needs_setpriv
def test_no_subprocess_survives_a_killed_replica(site):
    replica = start_replica(site, "recorder.record", {"STUBBORN": "1"}, shards=["news", "sports"])
    site.wait_for_start(2)
    replica.kill()
    until(lambda: all(has_process_exited(note.pid) for note in site.notes("began")), "the subprocesses to die")


@pytest.mark.deep
def test_the_test_of_a_handler_passes_and_notices_an_ignored_checkpoint(site):
    command = "python -m pytest test_checkpoints.py"
    assert "1 passed" in run_to_end(site, command)
    printed = (site.folder / "checkpoints.py").read_text()
    site.write("checkpoints.py", printed.replace("    while ", "    position = 0\n    while "))
    assert site.start_unlisted(command).wait(SOON_S) == pytest.ExitCode.TESTS_FAILED
