"""The changelog's step for a comment in the secret, which the last release takes for one of two secrets."""

import sys

import pytest

import lessor
from lessor.testing.local_cluster import LocalCluster

from ..support.releases import LAST_RELEASE, import_release, install_release, run_python
from ..support.waiting import until

pytestmark = pytest.mark.slow

COMMENT, SECRET = "# Written by configuration management. Do not edit.", "6c1f0b7e52d94a38a7c3e9015bd8f264"


def test_a_cluster_gets_rid_of_a_comment_without_losing_a_lease(tmp_path, monkeypatch):
    release = install_release(LAST_RELEASE, tmp_path / "nodes")
    old_lessor = sys.modules[import_release(LAST_RELEASE, tmp_path / "client")]
    file = tmp_path / "secret"
    file.touch(0o600)
    setting = {"LESSOR_SECRET_FILE": str(file)}

    def run_old(*arguments):
        return run_python(release | setting, "-m", "lessor", *arguments, "--endpoints", cluster.endpoints)

    def connect(package, **options):
        with monkeypatch.context() as patch:
            patch.setenv("LESSOR_SECRET_FILE", str(file))
            client = package.connect(cluster.endpoints, request_timeout=60, session_timeout=600, **options)
            client.revision()
        return client

    def restart_nodes(environment, *clients):
        for node in cluster.nodes:
            cluster.stop(node)
            cluster.start(node, env=environment | setting)
            until(lambda node=node: run_old("member", "can-stop", node % 3 + 1).returncode == 0, "the node is back")
            for client in (application, *clients):
                with client.lock("short", timeout=60):
                    assert client.try_acquire("held") is None
            lease.renew()

    file.write_text(f"{COMMENT}\n{SECRET}\n")
    with LocalCluster(3) as cluster:
        cluster.start(env=release | setting)
        issued = run_old("keys", "issue", "shop", "--request-timeout", "60s")
        assert issued.returncode == 0, issued.stderr
        key = issued.stdout.strip()
        with connect(old_lessor, key=key) as holder, connect(old_lessor, key=key) as application:
            lease = holder.acquire("held", ttl=600)
            with connect(old_lessor) as unchanged:
                file.write_text(f"{SECRET}\n{COMMENT}\n")
                with connect(old_lessor) as swapped:
                    restart_nodes(release, unchanged, swapped)

            with connect(old_lessor) as swapped:
                file.write_text(f"{SECRET}\n")
                with connect(lessor) as upgraded:
                    restart_nodes({}, swapped, upgraded)

            *start, _, service = key.split(":")
            with connect(lessor, key=":".join([*start, service])) as shortened:
                assert shortened.validate(lease.token)
            monkeypatch.setenv("LESSOR_SECRET", COMMENT)
            with old_lessor.connect(cluster.endpoints) as stranger, pytest.raises(old_lessor.KeyRefused):
                stranger.revision()
