"""A restarting node does not reject a valid key just because it has not loaded its state yet."""

from concurrent.futures import ThreadPoolExecutor

from lessor.actors.node import Node, NodeConfig

from ..cli.commands import run_main
from ..support.keyed import keyed
from ..support.waiting import until


def test_a_handshake_waits_for_the_stored_keys(tmp_path, capfd, monkeypatch):
    with keyed(tmp_path, 1) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.wait_for_upgrade()
        key = cluster.make_unknown_key("shop")
        monkeypatch.setenv("LESSOR_KEY", str(cluster.key("alice")))
        allow = ("keys", "allow", "shop", "--public", str(key.with_suffix(".pub")), "--right", "hold", "--all")
        assert not run_main(capfd, *allow, "--endpoints", cluster.connect_to).code
        cluster.stop()
        node = cluster.nodes[1] = Node(NodeConfig(1, cluster.endpoints, tmp_path / "data1", keys=cluster.keys))
        token = pool.submit(cluster.take, key=key)
        until(lambda: cluster.counted("keys_unknown") or node._authenticator.zap_socket.poll(0), "a handshake")
        node.start()
        assert token.result() > 0
        assert not cluster.counted("keys_unknown")
