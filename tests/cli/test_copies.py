"""Copies of a cluster's machines are started beside the originals, as in a recovery drill."""

import shutil

import pytest

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.cli import exit_codes
from lessor.client.ops.status import change_member, query_status
from lessor.core.wire.requests import ChangeKind, ChangeMember

from ..support.tiers import mostly_deep
from ..support.waiting import until
from . import test_advice
from .test_init import free_endpoints

pytestmark = [pytest.mark.slow, pytest.mark.own_node]

site = test_advice.site


def take_images(site, *nodes):
    """Take them at one moment. A later image would remember more of its peers' journals than their images have."""
    for node in nodes:
        site.nodes[node].stop()
    for node in nodes:
        shutil.copytree(site.root / str(node), site.root / f"copy{node}")
    site.join(*nodes)
    site.check_guarantees()


def boot_copy(site, node, addresses):
    """Boot it twice, so that its boot count passes that of the original, which has restarted since the image."""
    config = NodeConfig(node, addresses, site.root / f"copy{node}", joins=True)
    Node(config).start().stop()
    return site._stack.enter_context(Node(config)).start()


def list_conditions(site):
    statuses = query_status(list(site.addresses.values()), 60).responses
    return {condition.name for status in statuses for condition in status.conditions}


def check_addresses(addresses):
    for status in query_status(list(addresses.values()), 60).responses:
        assert {status.leader_endpoint, *[member.endpoint for member in status.members]} <= {"", *addresses.values()}


@pytest.mark.deep
@pytest.mark.parametrize("change", mostly_deep(["update", "add"]))
def test_copies_of_all_members_form_a_cluster_of_their_own_and_can_change_its_members(site, run, change):
    take_images(site, 1, 2, 3)
    epoch, spare = site.query(1).epoch, free_endpoints(4)
    moved = {node: spare[node] for node in (1, 2, 3)}
    copies = {node: boot_copy(site, node, moved) for node in moved}
    with lessor.connect(moved[3]) as client:
        client.acquire(("drill", 1), ttl=3600, detached=True)
        assert set(client._connection.protocol.endpoints) <= set(moved.values())
    check_addresses(moved)
    options = ("--endpoints", moved[3], "--request-timeout", "60")
    request = ChangeMember(1, ChangeKind.UPDATE, 2, site.addresses[2], 0, epoch)
    until(
        lambda: any("already stored" in change_member(each, request, 60).response.refusal for each in moved.values()),
        "the leader to refuse the original's address",
    )
    if change == "add":
        site._stack.enter_context(Node(NodeConfig(4, spare, site.root / "4", joins=True))).start()
    node = 4 if change == "add" else 1
    result = run("member", change, str(node), spare[node], *options)
    assert (result.code, "nothing to do" in result.err) == (exit_codes.OK, False), result.err
    for cluster in (moved[3], site.endpoints):
        with lessor.connect(cluster) as client, client.lock("has a leader", timeout=60):
            pass
    undo = ChangeMember(1, ChangeKind.UPDATE, 2, site.addresses[2], 0, epoch + 1)
    members = spare if change == "add" else moved

    def avoids_the_original():
        return any("was copied from" in change_member(each, undo, 60).response.progress for each in members.values())

    until(avoids_the_original, "the leader to avoid the original's address")
    if change == "add":  # the new member knows that address only from the log
        result = run("leader", "transfer", "--to", "4", "--endpoints", ",".join(members.values()))
        assert result.code == exit_codes.OK, result.err
        until(avoids_the_original, "the new member to avoid it too")
    copies[2].stop()
    boot_copy(site, 2, moved)
    with lessor.connect(moved[2]) as client:
        client.acquire(("drill", 2), ttl=3600, detached=True)
    check_addresses(members)
    for node in moved:  # they would be refused if their peers had heard from the copies
        site.nodes[node].stop()
        site.join(node)
    site.check_guarantees()
    assert [site.query(node).epoch for node in moved] == [epoch] * 3
    with lessor.connect(site.endpoints) as client:
        assert not client.describe("drill")


@pytest.mark.parametrize("change", mostly_deep(["update", "replace", "add"]))
def test_a_former_address_can_be_used_again_after_a_move(site, run, change):
    moved = free_endpoints(3)

    def start(node, addresses, directory):
        config = NodeConfig(node, addresses, site.root / directory, joins=True)
        site.nodes[node] = site._stack.enter_context(Node(config)).start()

    for node in moved:
        site.nodes[node].stop()
    for node in moved:
        start(node, moved, str(node))
    options = ("--endpoints", ",".join(moved.values()), "--request-timeout", "60")
    assert run("member", "update", "1", moved[1], *options).code == exit_codes.OK
    leader = until(lambda: query_status(list(moved.values()), 60).leader, "a leader")
    node, former = 4 if change == "add" else leader % 3 + 1, site.addresses[leader % 3 + 1]
    if change != "add":
        site.nodes[node].stop()
    start(node, moved | {node: former}, str(node) if change == "update" else "new")
    result = run("member", change, str(node), former, *options, "--json")
    assert result.code == exit_codes.OK, result.err
    assert result.json["members"][str(node)] == former


@pytest.mark.deep
def test_stale_options_for_every_member_keep_working(site):
    stale = free_endpoints(3)
    for node in stale:
        site.nodes[node].stop()
    for node, address in site.addresses.items():
        port = int(address.rpartition(":")[2])
        config = NodeConfig(node, stale, site.root / str(node), bind="127.0.0.1", bind_port=port, joins=True)
        site._stack.enter_context(Node(config)).start()
    site.check_guarantees()
    until(lambda: [each.endpoint for each in site.query(1).members] == list(site.addresses.values()), "the probe")


@pytest.mark.deep
def test_a_copy_of_one_member_is_reported_and_the_advice_repairs_the_cluster(site):
    take_images(site, 3)
    copy = boot_copy(site, 3, site.addresses | {3: free_endpoints(1)[1]})
    site.expect_advice("two running processes are node 3")
    copy.stop()
    advice = site.expect_advice(r"node 3 is running, but is ignored.*?--join on an empty.*?run `lessor (.*?)`")
    doctor = site.run("doctor", "--json")
    assert doctor.code != exit_codes.OK
    findings = {(finding["check"], finding["level"]) for finding in doctor.json["findings"]}
    assert findings & {("leader", "good"), ("peers", "fault")} == set(), "neither an all-clear nor a second remedy"
    assert "node 3 has been copied" in site.run("member", "can-stop", "1", timeout=3).err
    site.set_aside(3)
    site.join(3)
    site.succeed(*advice[1].split())
    until(lambda: "duplicate_member" not in list_conditions(site), "the fault to clear")
    site.check_guarantees()
    site.succeed("member", "can-stop", "1")


@pytest.mark.deep
def test_copies_of_a_majority_are_reported_and_the_advice_repairs_the_cluster(site):
    take_images(site, 2, 3)
    moved = free_endpoints(3) | {1: site.addresses[1]}
    copies = [boot_copy(site, node, moved) for node in (2, 3)]
    source = site.expect_advice(r"do not restart node 2, 3.*?node (\d) with `lessor backup FILE --from-data DIR`")[1]
    for node in (*copies, *site.nodes.values()):
        node.stop()
    site.backup += ".last"
    assert site._run("backup", site.backup, "--from-data", str(site.root / source)).code == exit_codes.OK
    site.restore(1, 2, 3)
    site.check_guarantees()
    assert "duplicate_member" not in list_conditions(site)
