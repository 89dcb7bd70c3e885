"""`lessor restore --data`: what it installs starts, and what it refuses changes nothing."""

import gzip
import io
import os
import shutil
import tarfile
import tempfile
from pathlib import Path

import pytest

import lessor
from lessor.storage.directory import RESTORE_PREFIX, DataDirectory, Identity
from lessor.testing.local_cluster import LocalCluster

from ..support.nodes import running_node
from ..support.tiers import mostly_deep
from .commands import run_process

ONE = ("--data", "data", "--longest-lease", "0")
THREE = "1=tcp://h1:7411,2=tcp://h2:7411,3=tcp://h3:7411"


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    """A stopped server, a backup from before its last write, and the parts of a cluster."""
    root = tmp_path_factory.mktemp("restore")
    with running_node(root / "data") as node, lessor.connect(node.endpoints) as client:
        with client.lock("report") as lease:
            lease.write(b"saved")
        assert run_process("backup", "backup", "--endpoints", node.endpoints, cwd=root).code == 0
        with client.lock("report") as lease:
            lease.write(b"later")
    assert run_process("restore", "backup", "--cluster", THREE, "--into", "new", *ONE[2:], cwd=root).code == 0
    (root / "empty").mkdir()
    return root


@pytest.fixture(autouse=True)
def _files(template, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(template, tmp_path / "files"))


@pytest.fixture
def pipe(monkeypatch):
    return lambda contents: monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(contents)))


@pytest.fixture
def refusal(run):
    def check(*arguments):
        before, result = read_files(), run("restore", *arguments)
        assert (result.code in (1, 2), read_files()) == (True, before), result
        return result.err

    return check


def read_files():
    return {path: path.is_file() and path.read_bytes() for path in Path().rglob("*") if path.name != "lock"}


def read_report(data):
    with running_node(Path(data).absolute()) as node, lessor.connect(node.endpoints) as client:
        assert client.try_acquire("report")
        return client.read_register("report").data


def pack(directory):
    with tarfile.open(fileobj=(archive := io.BytesIO()), mode="w") as tar:
        tar.add(directory)
    return archive.getvalue()


def test_a_server_starts_from_the_backup_and_its_previous_files_are_kept(run, pipe):
    Path("data/.pgpass").touch()
    pipe(Path("backup").read_bytes())
    previous = run("restore", "-", *ONE, "--json").json["previous"]
    assert {path.stat().st_mode & 0o777 for path in Path("data").glob("*.db")} == {0o600}
    assert (read_report("data"), read_report(previous), Path("data/.pgpass").exists()) == (b"saved", b"later", True)


@pytest.mark.deep
@pytest.mark.parametrize("garbage", mostly_deep([b"", b"garbage" * 1000]), ids=["emptied", "overwritten"])
def test_damaged_files_can_be_replaced(run, garbage):
    for path in Path("data").glob("*.db"):
        path.write_bytes(garbage)
    assert "its previous files are in data/before-restore-" in run("restore", "backup", *ONE).out


@pytest.mark.slow
def test_a_server_takes_another_clusters_backup_only_when_told_to(run, refusal, monkeypatch):
    DataDirectory("empty", identity := Identity("shop", 1, (1,))).close()
    arguments = "backup", "--data", "empty", *ONE[2:]
    assert "add --cluster-name shop" in refusal(*arguments)
    monkeypatch.setenv("LESSOR_CLUSTER_NAME", "shop")  # as in the server's container
    assert "a backup of cluster 'lessor'" in refusal(*arguments)
    assert "cluster 'shop', from a backup of 'lessor'" in run("restore", *arguments, "--cluster-name", "shop").out
    with DataDirectory("empty", identity) as directory:
        assert directory.joined


@pytest.mark.slow
def test_the_variables_of_the_image_replace_nothing(run, refusal, monkeypatch):
    monkeypatch.setenv("LESSOR_DATA", "data")
    assert "missing --cluster" in refusal("backup", *ONE[2:])
    monkeypatch.setenv("LESSOR_INTO", "elsewhere")
    assert run("restore", "backup", *ONE, "--json").json["directories"] == {"1": "data"}
    monkeypatch.setenv("LESSOR_NODE_ID", "lessor-0")
    assert "LESSOR_NODE_ID" in refusal("backup", *ONE)
    assert run("restore", "backup", "--cluster", "1=h1:7411", *ONE[2:]).code == 0


@pytest.mark.slow
def test_mistakes_change_nothing(refusal):
    Path("short").write_bytes(Path("backup").read_bytes()[:-1])
    for arguments, message in {
        "short --data data --longest-lease 0": "short is truncated",
        "missing --data data --longest-lease 0": "No such file",
        "backup --data data": "missing --longest-lease",
        "backup --data typo --longest-lease 0": "typo is not a directory",
        "backup --data . --longest-lease 0": "did you mean data?",
        "backup --data data --into other --longest-lease 0": "cannot be used with --into",
        f"backup --data data --cluster {THREE} --longest-lease 0": "separate clusters",
        "backup --data new/node1 --longest-lease 0": "separate clusters",
        "new --data data": "new has no node.db",
        "new/node1 --data new/node1": "the part itself",
        "new/node1 --data data --longest-lease 5m": "cannot be used with a part",
        "new/node2 --data data": "belongs to node 1",
        "new/node2 --data empty --node-id 3": "for --node-id 2, not 3",
        "new/node2 --data empty --cluster-name shop": "for --cluster-name 'lessor'",
        "new/node1 --data empty --cluster 1=h1:7411": "for --cluster [1, 2, 3]",
        "data --data empty": "has already run",
    }.items():
        assert message in refusal(*arguments.split()), arguments
    Path("home/photos").mkdir(parents=True)
    assert "other files, such as photos" in refusal("backup", "--data", "home", *ONE[2:])
    DataDirectory("shop", Identity("shop", 1, (1, 2, 3))).close()
    assert "belongs to 'shop'" in refusal("new/node1", "--data", "shop")
    assert "separate clusters" in refusal("backup", "--data", "shop", *ONE[2:])


def test_damaged_nodes_do_not_become_separate_clusters(refusal):  # P3
    Path("new/node2/leases.db").write_bytes(b"")
    assert "separate clusters" in refusal("backup", "--data", "new/node2", *ONE[2:])
    assert "separate clusters" in refusal("backup", "--data", "empty", "--node-id", "2", *ONE[2:])


def test_a_directory_in_use_is_refused(refusal):
    with DataDirectory("data", Identity("lessor", 1, (1,))):
        assert "stop the server first" in refusal("backup", *ONE)
        assert "stop the server first" in refusal("new/node1", "--data", "data")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["node.db", "journal.db", "leases.db"])
def test_a_damaged_or_mixed_part_is_refused(refusal, name):
    file = Path("new/node1", name)
    for contents in (b"", file.read_bytes()[:-4096], Path("new/node2", name).read_bytes()):
        file.write_bytes(contents)
        assert "copy it again" in refusal("new/node1", "--data", "data")


def test_a_part_can_come_from_tar(run, refusal, pipe):
    archive = pack("new/node2")
    for contents, message in (
        (b"", "empty"),
        (gzip.compress(archive), "gzip -d"),
        (archive[:9000], "truncated"),
        (pack("new"), "several nodes"),
    ):
        pipe(contents)
        assert message in refusal("-", "--data", "data")
    pipe(archive)
    assert "data for node 2" in run("restore", "-", "--data", "data", "--node-id", "2").out
    assert Path("data/leases.db").read_bytes() == Path("new/node2/leases.db").read_bytes(), "no migration may run"


@pytest.mark.slow
def test_a_part_cannot_be_installed_again_once_its_node_has_run(run, refusal):  # P1, P5
    install = "new/node1", "--data", "data"
    assert [run("restore", *install).code for _ in range(2)] == [0, 0]
    DataDirectory("data", Identity("lessor", 1, (1, 2, 3))).close()
    assert "would forget" in refusal(*install)
    Path("data/node.db").write_bytes(b"")
    assert "would forget" in refusal(*install)
    assert run("restore", "backup", *ONE, "--cluster", "1=h1:7411").code == 0
    assert "would forget" in refusal(*install)


@pytest.mark.deep
def test_a_cluster_is_restored_from_its_parts_but_not_node_by_node(run):
    with LocalCluster(3) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        assert run("backup", "three", "--endpoints", cluster.endpoints).code == 0
        assert "separate clusters" in run("restore", "three", "--data", "empty", *ONE[2:]).err
        members = ",".join(f"{node}={address}" for node, address in enumerate(cluster.endpoints.split(","), 1))
        assert run("restore", "backup", "--cluster", members, "--into", "parts", *ONE[2:]).code == 0
        for node in cluster.nodes:
            cluster.kill(node)
            assert run("restore", f"parts/node{node}", "--data", str(cluster.data_dir(node))).code == 0
        cluster.start()
        with lessor.connect(cluster.endpoints) as client:
            assert client.read_register("report").data == b"saved"


@pytest.mark.deep
def test_a_cluster_with_an_absent_founder_is_not_restored_node_by_node_either(run):
    with LocalCluster(3) as cluster:
        cluster.start(1, 2)
        cluster.wait_for_leader()
        assert run("backup", "three", "--endpoints", cluster.endpoints).code == 0
    assert "separate clusters" in run("restore", "three", "--data", "empty", *ONE[2:]).err


@pytest.mark.slow
def test_a_local_directory_says_how_to_finish_a_restore(run):
    def read():
        try:
            with lessor.connect(f"local:{Path('locks').absolute()}") as client, client.lock("a"):
                return client.read_register("report")
        finally:
            run("local", "stop", "locks")

    read()
    (leaving := Path(f"locks/data/{RESTORE_PREFIX}leaving")).mkdir()
    for file in Path("locks/data").glob("*.db*"):
        file.rename(leaving / file.name)
    with pytest.raises(lessor.LessorError, match="has not finished"):
        read()
    assert "has not finished" in run("backup", "other", "--from-data", "locks/data").err
    assert run("restore", "backup", "--data", "locks/data", *ONE[2:]).code == 0
    assert read().data == b"saved"


@pytest.mark.deep
@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_leaves_no_files_of_its_own():
    with tempfile.TemporaryDirectory() as data:
        os.chown(data, 10001, 10002)
        for source in (["backup", *ONE[2:]], ["new/node1"]):
            assert (result := run_process("restore", *source, "--data", data)).code == 0, result.err
        assert {(path.stat().st_uid, path.stat().st_gid) for path in Path(data).rglob("*")} == {(10001, 10002)}


@pytest.mark.deep
@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("source", [["backup", *ONE[2:]], ["new/node1"]], ids=["backup", "part"])
@pytest.mark.parametrize("obstacle", ["parent", "lock", "node.db"])
def test_root_is_told_which_user_was_refused(source, obstacle):
    with tempfile.TemporaryDirectory() as parent:
        (data := Path(parent, "data")).mkdir()
        os.chown(data, 10001, 10002)
        if obstacle != "parent":
            Path(parent).chmod(0o755)
            (data / "lock").touch()
            os.chown(data / "lock", 10001, 10002)
            (data / obstacle).touch()
            os.chown(data / obstacle, 0, 0)
            (data / obstacle).chmod(0o600)
        result = run_process("restore", *source, "--data", str(data))
    assert result.code == 1
    assert "for user ID 10001 (root acts as the directory's owner)" in result.err


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--cluster", "1=h1:7411")], ids=["server", "cluster of one"])
def test_a_backup_with_another_cluster_id_is_installed_with_a_warning(run, options):
    with running_node(Path("other").absolute()):
        pass
    assert "cluster ID" not in run("restore", "backup", "--data", "empty", *ONE[2:], *options).err
    first = run("restore", "backup", *ONE, *options, "--json")
    assert "cluster ID" not in first.err
    second = run("restore", "backup", *ONE, *options, "--json")
    assert f"data had cluster ID {first.json['cluster_id']}" in second.err
    foreign = run("restore", "backup", "--data", "other", *ONE[2:], *options, "--json")
    for result in (second, foreign):
        assert (result.code, result.json.keys()) == (0, first.json.keys())
        assert "restored or recreated since" in result.err
        assert "wrong backup" in result.err


def test_a_part_is_installed_without_a_warning_about_its_new_cluster_id(run):
    result = run("restore", "new/node1", "--data", "data")
    assert (result.code, "wrong backup" in result.err) == (0, False)


@pytest.mark.parametrize("name", ["lessor", "production"])
def test_making_parts_warns_about_the_backup_of_another_cluster(run, name):
    result = run("restore", "backup", "--cluster", THREE, "--cluster-name", name, "--into", "parts", *ONE[2:])
    assert (result.code, "wrong backup" in result.err) == (0, name != "lessor")


def test_the_first_start_removes_the_copy_that_a_killed_one_has_left(run):
    assert run("restore", "backup", *ONE).code == 0
    shutil.copytree("new/node1", "data/.lessor-check-killed")
    assert read_report("data") == b"saved"
    assert list(Path("data").glob(".lessor-check-*")) == []
