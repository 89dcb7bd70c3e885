"""Follows advice that moves or initializes data to the letter. No lock gets two holders, and no token goes back."""

import re
import shutil
from contextlib import ExitStack

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.client.ops.status import query_status
from lessor.core import limits
from lessor.core.diagnostics import capacity

from ..storage.stores import MemoryStore
from ..support.nodes import lock_once
from ..support.platforms import require_linux
from ..support.waiting import until
from .test_init import Deployment

pytestmark = [pytest.mark.slow, pytest.mark.own_node]


class Site(Deployment):
    """An initialized cluster, with a backup that is older than the lease `held`."""

    def __init__(self, root, run, stack):
        super().__init__(root, run, stack)
        self.backup = str(root / "nightly")
        self.join(1, 2, 3)
        self.succeed("init")
        self.succeed("backup", self.backup)
        with lessor.connect(self.endpoints) as client:
            self.held = client.acquire("held", ttl=3600, detached=True)
        self.last_token = self.held.token
        self.check_guarantees()

    def succeed(self, *arguments):
        result = self.run(*arguments)
        assert result.code == exit_codes.OK, result.err

    def join(self, *nodes):
        for node in nodes:
            self.start(node, joins=True)

    def set_aside(self, *nodes, suffix="lost"):
        for node in nodes:
            self.nodes.pop(node).stop()
            (self.root / str(node)).rename(self.root / f"{node}.{suffix}")

    def replace(self, node, **options):
        self.set_aside(node, suffix="replaced")
        self.start(node, joins=True, **options)
        self.succeed("member", "replace", str(node))

    def restore(self, *nodes, into="parts"):
        members = ",".join(f"{node}={endpoint}" for node, endpoint in self.addresses.items())
        options = ("--cluster", members, "--into", str(self.root / into), "--longest-lease", "1h")
        assert self._run("restore", self.backup, *options).code == exit_codes.OK
        self.set_aside(*nodes, suffix=f"before-{into}")
        for node in nodes:
            (self.root / into / f"node{node}").rename(self.root / str(node))
        self.join(*nodes)

    def expect_advice(self, pattern):
        """Wait until both commands give this advice, and return the match."""
        until(lambda: re.search(pattern, self.run("status").out), f"status to say {pattern}")
        return until(lambda: re.search(pattern, self.run("doctor").out), f"doctor to say {pattern}")

    def query(self, node):
        return until(lambda: query_status([self.addresses[node]], 60).responses, f"node {node} to respond")[0]

    def expect_remedy(self, node, name, pattern=""):
        """Wait until the node itself reports this condition with a matching remedy, and return the remedy."""

        def find():
            return [
                it.remedy for it in self.query(node).conditions if it.name == name and re.search(pattern, it.remedy)
            ]

        return until(find, f"node {node} to report {name}")[0]

    def check_guarantees(self):
        until(lambda: self.run("status").code == exit_codes.OK, "a healthy cluster")
        with lessor.connect(self.endpoints) as client, pytest.raises(lessor.AcquireTimeout):
            client.acquire("held", ttl=60, timeout=0)
        statuses = query_status(list(self.addresses.values()), 60).responses
        assert [status.identity for status in statuses] == [statuses[0].identity] * 3
        # A node's status lags behind its state.
        until(lambda: max(self.query(node).last_token for node in self.addresses) >= self.last_token, "the last token")
        if not any(it.name == "paused_after_restore" for status in statuses for it in status.conditions):
            previous, self.last_token = self.last_token, self.token()
            assert self.last_token > previous


@pytest.fixture
def site(tmp_path, run, monkeypatch):
    monkeypatch.setattr(limits, "BOOTSTRAP_LISTEN_MS", 0)
    with ExitStack() as stack:
        yield Site(tmp_path, run, stack)


@pytest.mark.parametrize("restored", [(3,), (1, 2)], ids=["one member", "all but one"])
def test_after_a_partial_restore_the_minority_is_replaced(site, restored):
    site.restore(*restored)
    advice = site.expect_advice(r"Stop node (\d), move its data aside, start it with --join .*? run `lessor (.*?)`")
    assert "install its part" not in advice.string
    site.set_aside(int(advice[1]))
    site.join(int(advice[1]))
    site.succeed(*advice[2].split())
    site.check_guarantees()


@pytest.mark.deep
def test_a_member_that_lost_its_data_is_replaced(site):
    site.set_aside(3)
    advice = "start it with --join on an empty directory, and run `lessor member replace 3`"
    until(lambda: advice in site.run("status").out, "status to miss the member")
    site.join(3)
    site.expect_advice("waiting for `lessor member replace 3`")
    site.succeed("member", "replace", "3")
    site.check_guarantees()


@pytest.mark.deep
def test_tokens_that_are_too_low_are_raised_by_a_restore(site):
    init = ("init", "--tokens-above", str(site.last_token + 1_000))
    assert "restoring a fresh backup" in site.run(*init).err
    site.backup += ".fresh"
    site.succeed("backup", site.backup)
    site.restore(1, 2, 3)
    site.check_guarantees()
    site.succeed(*init)


@pytest.mark.deep
def test_a_cluster_that_has_lost_every_disk_is_restored_instead_of_initialized(site):
    site.set_aside(1, 2, 3)
    site.join(1, 2, 3)
    site.expect_advice("lost its data, restore a backup")
    site.restore(1, 2, 3)
    site.check_guarantees()


def test_a_lost_majority_is_restored_from_the_survivor(site, run):
    site.set_aside(2, 3)
    site.join(2, 3)
    assert "member replace" not in site.expect_advice("admitting it needs a majority.*A lost majority").string
    site.nodes[1].stop()
    site.backup += ".last"
    assert run("backup", site.backup, "--from-data", str(site.root / "1")).code == exit_codes.OK
    site.restore(1, 2, 3)
    site.check_guarantees()


def test_init_refuses_servers_with_the_same_id(tmp_path, run):
    with ExitStack() as stack:
        servers = []
        for name in "ab":
            servers.append(Deployment(tmp_path / name, run, stack))
            servers[-1].start(1, members=(1,), joins=True)
        endpoints = [server.addresses[1] for server in servers]
        until(lambda: len(query_status(endpoints, 60).responses) == 2, "both servers to respond")
        result = run("init", "--endpoints", ",".join(endpoints))
        assert (result.code, "call themselves node 1" in result.err) == (exit_codes.FAILED, True)
        assert not any(status.applied_upto for status in query_status(endpoints, 60).responses)


@pytest.mark.deep
def test_a_majority_that_is_only_down_keeps_its_data(site):
    site.nodes[3].stop()
    site.restore(1)
    site.expect_advice("start all members, and run `lessor doctor`")
    site.join(3)
    site.expect_advice("keep its data. Stop node 1, move its data aside")
    site.replace(1)
    site.check_guarantees()


@pytest.mark.deep
def test_without_a_majority_an_unfinished_restore_is_completed(site, run):
    site.set_aside(3)
    site.join(3)
    site.restore(1)
    site.expect_advice("stop that node, and install its part with `lessor restore PART --data DIR`")
    for node in (2, 3):
        site.nodes[node].stop()
        result = run("restore", str(site.root / f"parts/node{node}"), "--data", str(site.root / str(node)))
        assert result.code == exit_codes.OK, result.err
    site.join(2, 3)
    site.check_guarantees()


@pytest.mark.deep
def test_nodes_from_separate_restores_are_restored_together(site):
    for node in (1, 2, 3):
        site.restore(node, into=f"run{node}")
    site.expect_remedy(1, "incarnation_mismatch", "the same run of `lessor restore`")
    site.expect_advice("stop all nodes, restore once more, and give them all their directories from that run")
    site.restore(1, 2, 3)
    site.check_guarantees()


@pytest.mark.deep
def test_a_node_that_was_restored_alone_says_how_to_replace_it(site):
    site.restore(3)
    remedy = site.expect_remedy(3, "incarnation_mismatch", "if the others have a leader")
    if "--join on an empty directory" in remedy:
        site.set_aside(3)
        site.join(3)
    site.succeed(*re.search("`lessor (member .*?)`", remedy)[1].split())
    site.check_guarantees()


@pytest.mark.deep
def test_a_node_on_its_replaced_directory_is_stopped(site):
    site.replace(3)
    site.nodes[3].stop()
    site.start(3, data=site.root / "3.replaced", joins=True)
    until(lambda: site.query(3).leader, "it to hear the leader")
    site.expect_remedy(3, "incarnation_mismatch", "if node 3 was replaced, stop it")
    site.nodes[3].stop()
    site.join(3)
    site.check_guarantees()


@pytest.mark.deep
@pytest.mark.parametrize("tokens_above", [0, 1000])
def test_a_member_that_formed_its_own_cluster_is_taken_back(site, monkeypatch, tokens_above):
    monkeypatch.setattr(limits, "PROVISIONAL_MS", 0)  # a cluster that is still new would step aside
    site.set_aside(3)
    for node in (1, 2):  # or they would stop it in time
        site.nodes[node].stop()
    site.start(3, members=(3,), counters_above=tokens_above)
    stray_token = lock_once(site.addresses[3], "held")
    site.join(1, 2)
    advice = site.expect_advice("the clients that hold its locks.*--join.*member replace")
    site.replace(3)
    if stray_token > site.last_token:
        assert "restore that backup on all nodes" in advice.string
        site.last_token = stray_token
        site.backup += ".fresh"
        site.succeed("backup", site.backup)
        site.restore(1, 2, 3)
    site.check_guarantees()


@pytest.mark.deep
@pytest.mark.parametrize("found_by", ["status", "doctor", "host name"])
def test_one_of_two_servers_that_grant_the_same_locks_is_stopped(tmp_path, run, monkeypatch, found_by):
    with ExitStack() as stack:
        kept, wrong = (Deployment(tmp_path / name, run, stack) for name in "ab")
        endpoint = kept.addresses[1]
        command = found_by, "--endpoints", f"{endpoint},{wrong.addresses[1]}"
        if found_by == "host name":
            require_linux("a second loopback address")
            wrong.addresses[1] = endpoint.replace("127.0.0.1", "127.0.0.2")
            hosts = {"127.0.0.1": ["127.0.0.1", "127.0.0.2"]}
            monkeypatch.setattr("lessor.client.ops.status.resolve_hosts", lambda _: hosts)
            command = "doctor", "--endpoints", endpoint
        kept.start(1, members=(1,))
        wrong.start(1, members=(1,), counters_above=1000)
        lock_once(endpoint)
        holder = stack.enter_context(lessor.connect(wrong.addresses[1]))
        held = holder.acquire("job", ttl=3600)
        result = run(*command)
        advice = result.out + result.err
        assert result.code != exit_codes.OK
        if "the clients that hold" in advice:
            holder.close()
        wrong.nodes[1].stop()
        if "restore that backup" in advice:
            backup = str(tmp_path / "backup")
            assert run("backup", backup, "--endpoints", endpoint).code == exit_codes.OK
            kept.nodes[1].stop()
            result = run("restore", backup, "--data", str(kept.root / "1"), "--longest-lease", "0")
            assert result.code == exit_codes.OK, result.err
            kept.start(1, members=(1,))
        assert (lock_once(endpoint) > held.token, held.held) == (True, False), advice


def lose_data_and_get_contacted(site, *nodes):
    site.set_aside(*nodes)
    site.join(*nodes)
    for node in nodes:
        site.expect_remedy(node, "waiting_for_admission")


@pytest.mark.deep
def test_init_sends_a_contacted_node_back_to_its_cluster(site):
    lose_data_and_get_contacted(site, 1)
    for node in (2, 3):
        site.nodes[node].stop()
    advice = re.search("has contacted .*? run `lessor (.*?)`", site.run("init").err)
    site.join(2, 3)
    site.succeed(*advice[1].split())
    site.check_guarantees()


@pytest.mark.deep
@pytest.mark.parametrize("has_backup", [True, False])
def test_init_says_how_to_succeed_a_cluster_that_is_gone(site, has_backup):
    lose_data_and_get_contacted(site, 1, 2)
    site.set_aside(3)
    site.join(3)
    advice = site.run("init").err
    assert "gone for good, restore its backup. Without one, stop its clients" in advice
    if has_backup:
        site.restore(1, 2, 3)
        site.check_guarantees()
    else:
        nodes = (1, 2, 3) if "every node with --join on an empty directory" in advice else (1,)
        site.set_aside(*nodes, suffix="contacted")
        site.join(*nodes)
        site.succeed("init", "--tokens-above", str(site.last_token))
        assert site.token() > site.last_token


@pytest.mark.deep
def test_a_node_that_is_not_waiting_for_init_is_emptied_if_unused(tmp_path, run):
    with ExitStack() as stack:
        site = Deployment(tmp_path, run, stack)
        for node in (1, 2, 3):
            site.start(node, joins=node != 3)
        assert "Start every node with --join and the full --cluster on an empty directory" in site.run("init").err
        assert not any(status.last_token for status in query_status(list(site.addresses.values()), 60).responses)
        for node in (1, 2, 3):
            site.wipe(node)
        for node in (1, 2, 3):
            site.start(node, joins=True)
        assert site.run("init").code == exit_codes.OK
        assert site.token()


@pytest.mark.deep
@pytest.mark.parametrize("has_majority", [True, False])
def test_a_node_that_is_not_waiting_for_init_keeps_the_data_of_its_clients(site, has_majority):
    lose_data_and_get_contacted(site, 2)
    for node in (1, 3):
        site.nodes[node].stop()
    site.start(1, data=site.root / "empty", joins=True)
    advice = site.run("init").err
    assert re.search("node 2 is not waiting .* keep its data, and admit the empty nodes .* restore a backup", advice)
    site.nodes[1].stop()
    if has_majority:
        site.join(1, 3)
        site.succeed("member", "replace", "2")
    else:
        site.restore(1, 2, 3)
    site.check_guarantees()


@pytest.mark.deep
@pytest.mark.parametrize("has_latest_files", [True, False])
def test_a_stale_image_gives_way_to_the_latest_files_or_a_replacement(site, has_latest_files):
    site.nodes[3].stop()
    image = shutil.copytree(site.root / "3", site.root / "image")
    site.join(3)
    site.nodes[2].stop()  # so that the next grant needs the vote of node 3
    site.last_token = site.token()
    site.nodes[3].stop()
    site.join(2)
    advice = site.startup_error(3, data=image, joins=True)
    assert re.search("files that it last ran on, if they still exist, or .*`lessor member replace 3`", advice)
    site.nodes[3].stop()
    if has_latest_files:
        site.join(3)
    else:
        site.replace(3)
    site.check_guarantees()


@pytest.mark.deep
@pytest.mark.parametrize("was_admitted", [False, True], ids=["as advised", "by mistake"])
def test_a_directory_with_the_wrong_cluster_name_is_deleted(site, was_admitted):
    if not was_admitted:
        site.set_aside(3)
        site.start(3, joins=True, cluster="typo")
    site.nodes[3].stop()
    advice = site.startup_error(3, joins=True, cluster="typo" if was_admitted else "lessor")
    shutil.rmtree(re.search("deleting (.*) is enough", advice)[1])
    site.start(3, joins="as long as it starts with --join" in advice)
    site.succeed(*site.expect_advice("waiting for `lessor (member .*?)`")[1].split())
    site.check_guarantees()


@pytest.mark.deep
def test_every_member_switches_to_another_store(site):
    for node in (1, 2, 3):
        store = MemoryStore().open
        site.nodes[node].stop()
        advice = site.startup_error(node, joins=True, store=store)
        assert "replace it with a node that has an empty directory and --join" in advice
        site.replace(node, store=store)
        site.check_guarantees()


@pytest.mark.deep
@pytest.mark.parametrize(
    ("name", "threshold"),
    [("disk_low", "DISK_LOW_BYTES"), ("disk_full", "DISK_FULL_BYTES"), ("disk_full", "INODES_MIN")],
)
def test_freeing_space_spares_the_files_of_the_nodes(site, monkeypatch, name, threshold):
    with monkeypatch.context() as patch:
        patch.setattr(capacity, threshold, 2**62)
        remedy = site.expect_remedy(1, name)
    for node in (1, 2, 3):
        site.nodes[node].stop()
    spared = {node.config.data for node in site.nodes.values() if "outside the node's data directory" in remedy}
    for file in [path for path in site.root.rglob("*") if path.is_file() and spared.isdisjoint(path.parents)]:
        file.unlink()
    site.join(1, 2, 3)
    assert site.query(1).identity
    site.check_guarantees()


@pytest.mark.deep
@pytest.mark.parametrize(
    ("name", "threshold"), [("disk_slow", "JOURNAL_SLOW_US"), ("disk_too_slow", "JOURNAL_STUCK_US")]
)
def test_every_member_moves_to_a_faster_disk(site, monkeypatch, name, threshold):
    with monkeypatch.context() as patch:
        patch.setattr(capacity, threshold, 0)
        assert "stop the node, move its whole data directory" in site.expect_remedy(1, name)
    for node in (1, 2, 3):
        site.nodes[node].stop()
        moved = shutil.copytree(site.root / str(node), site.root / "fast" / str(node))  # as `mv` does between disks
        site.wipe(node)
        site.start(node, data=moved, joins=True)
        site.check_guarantees()


@pytest.mark.deep
def test_a_majority_from_before_a_restore_does_not_take_over(site, run):
    site.restore(1, 2, 3)
    site.check_guarantees()
    site.succeed("break", "--path", "/", "--unblock", "--yes", "--reason", "all clients have stopped")
    site.last_token = site.token()
    site.set_aside(2, 3)
    for node in (2, 3):
        (site.root / f"{node}.before-parts").rename(site.root / str(node))
    site.join(2, 3)
    site.expect_advice("stop all nodes, node 1 last.*--from-data.*Otherwise.*Stop node 1")
    for node in (3, 2, 1):
        site.nodes[node].stop()
    site.backup += ".last"
    assert run("backup", site.backup, "--from-data", str(site.root / "1")).code == exit_codes.OK
    site.restore(1, 2, 3, into="again")
    site.check_guarantees()


@pytest.mark.deep
def test_members_that_a_disk_snapshot_has_made_diverge_are_restored(site):
    for node in (2, 3):
        site.nodes[node].stop()
    shutil.copytree(site.root / "3", site.root / "snapshot")
    site.join(3)
    site.last_token = max(site.token() for _ in range(10))
    site.nodes[1].stop()
    site.set_aside(3)
    (site.root / "snapshot").rename(site.root / "3")
    site.join(2, 3)  # neither knows what node 3 has forgotten
    with lessor.connect(site.endpoints) as client:
        for number in range(60):
            client.acquire(("other", number), ttl=3600, detached=True)
    site.nodes[3].stop()
    site.join(1)
    site.expect_advice("applied different changes.*run `lessor backup FILE`, stop all nodes")
    site.backup += ".last"
    site.succeed("backup", site.backup)
    site.restore(1, 2, 3)
    site.check_guarantees()


@pytest.mark.deep
def test_a_member_whose_log_is_longer_than_its_leaders_is_reported_and_cannot_be_made_the_leader(site, monkeypatch):
    monkeypatch.setattr(limits, "JOURNAL_POSITIONS_SAVE_INTERVAL_MS", 0)
    for node in (1, 2, 3):
        site.nodes[node].stop()
    shutil.copytree(site.root / "3", site.root / "snapshot")
    site.join(1, 3)
    site.last_token = max(site.token() for _ in range(60))
    ballot = site.query(1).ballot
    site.nodes[1].stop()
    site.set_aside(3)
    (site.root / "snapshot").rename(site.root / "3")
    site.join(2, 3)
    site.token()

    def node_2_leads_a_later_term():
        for node in "32":
            site.run("leader", "transfer", "--to", node)
        return (status := site.query(2)).leader == 2 and status.ballot > ballot

    until(node_2_leads_a_later_term, "node 2 to lead a later term than node 1 knows")
    site.token()
    site.join(1)
    assert "It has already been part of a majority" in str(site.nodes[3].wait(60)[1])
    site.expect_advice("applied different changes")
    assert "applied different changes" in site.run("leader", "transfer", "--to", "1").err
