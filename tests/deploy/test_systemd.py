"""Runs a cluster from the files in deploy/systemd, emulating systemd under a temporary root."""

import os
import pwd
import re
import shutil
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import lessor
from bench.upgrade import unpack
from lessor.cli import exit_codes
from lessor.testing import Cluster

from ..cli.commands import run_process
from ..support import postgres
from ..support.http_client import get
from ..support.project import ROOT
from ..support.releases import COMMITS, LAST_RELEASE
from ..support.sockets import free_endpoints, free_ports
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until

FILES = ROOT / "deploy/systemd"


def read_settings(text: str) -> dict[str, str]:
    return dict(re.findall(r"^(\w+)=(.*)$", text, re.MULTILINE))


UNIT = read_settings((FILES / "lessor.service").read_text())


def test_the_unit_keeps_the_data_private_and_kills_a_hung_node() -> None:
    assert (UNIT["StateDirectoryMode"], UNIT["Type"]) == ("0700", "notify")
    assert (UNIT["WatchdogSec"], UNIT["NotifyAccess"], UNIT["Restart"]) == ("60", "main", "always")
    assert "AF_UNIX" in UNIT["RestrictAddressFamilies"], "the node reaches systemd through such a socket"
    assert UNIT["RestartPreventExitStatus"] == f"{exit_codes.USAGE} {exit_codes.NODE_UNUSABLE}"


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd is not installed")
@pytest.mark.parametrize("drop_in", ["secret.conf", "keys.conf"])
def test_systemd_accepts_the_unit(tmp_path: Path, drop_in: str) -> None:
    unit = tmp_path / "lessor.service"
    text = (FILES / "lessor.service").read_text() + (FILES / drop_in).read_text()
    unit.write_text(text.replace("/opt/lessor/bin/lessor", sys.executable).replace("User=lessor", "User=root"))
    result = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, check=False)
    assert "lessor.service" not in result.stderr


SECRET = "0123456789abcdef" * 4


def install(root: Path, *arguments: str, secret: str = SECRET) -> subprocess.CompletedProcess[str]:
    """Run install.sh under another root, where the commands that need privileges do nothing."""
    programs = root / "opt/lessor/bin"
    programs.mkdir(parents=True, exist_ok=True)
    for name in ("lessor", "useradd", "chown", "systemctl"):
        (programs / name).write_text("#!/bin/sh\n")
        (programs / name).chmod(0o755)
    environment = {"ROOT": str(root), "PATH": f"{programs}:{os.environ['PATH']}"}
    command = [FILES / "install.sh", *arguments]
    return subprocess.run(command, input=secret, env=environment, capture_output=True, text=True, check=False)


def test_the_script_configures_a_node(tmp_path: Path) -> None:
    assert install(tmp_path, "2", "a.example.com", "10.0.0.2", "[fd00::3]").returncode == 0
    config = tomllib.loads((tmp_path / "etc/lessor.toml").read_text())
    endpoints = ["tcp://a.example.com:7411", "tcp://10.0.0.2:7411", "tcp://[fd00::3]:7411"]
    assert (config["endpoints"], config["serve"]["node-id"]) == (endpoints, 2)
    assert config["serve"]["cluster"] == dict(zip("123", endpoints, strict=True))
    variable = read_settings((tmp_path / "etc/systemd/system/lessor.service.d/secret.conf").read_text())["Environment"]
    secret = Path(variable.replace("LESSOR_SECRET_FILE=", str(tmp_path)))
    assert (secret.read_text().strip(), secret.stat().st_mode & 0o777) == (SECRET, 0o600)


@pytest.mark.parametrize(
    ("arguments", "secret", "remedy"),
    [
        ("1", SECRET, "usage"),
        ("4 h1 h2 h3", SECRET, "from 1 to 3"),
        ("1 h1,h2,h3", SECRET, "'h1,h2,h3' is not a host"),
        ("1 h1 h2 h3", "", "openssl rand -hex 32"),
        ("1 h1 h2 h3", SECRET[:31], "openssl rand -hex 32"),
    ],
)
def test_the_script_changes_nothing_after_a_mistake(tmp_path: Path, arguments: str, secret: str, remedy: str) -> None:
    result = install(tmp_path, *arguments.split(), secret=secret)
    assert (result.returncode, remedy in result.stderr) == (2, True), result
    assert not (tmp_path / "etc").exists()


def test_the_script_leaves_an_existing_node_alone(tmp_path: Path) -> None:
    config = tmp_path / "etc/lessor.toml"
    config.parent.mkdir()
    config.write_text("# mine")
    assert install(tmp_path, "1", "h1", "h2", "h3").returncode == 2
    assert (list(config.parent.iterdir()), config.read_text()) == ([config], "# mine")


class Host:
    """A machine with one node."""

    def __init__(self, root: Path, node: int, endpoints: dict[int, str], http_port: int) -> None:
        self.root, self._http_port = root, http_port
        self.config = root / "etc/lessor.toml"
        self.data = root / "var/lib" / UNIT["StateDirectory"]
        text = self._local((FILES / "lessor.toml").read_text()).replace("node-id = 1", f"node-id = {node}")
        text = re.sub(r"tcp://h(\d):7411", lambda found: endpoints[int(found[1])], text)
        text = text.replace('"*"', '"127.0.0.1"')
        self.config.parent.mkdir(parents=True)
        self.config.write_text(text.replace("http-port = 7416", f"http-port = {http_port}"))
        self._process: subprocess.Popen[bytes] | None = None

    def install_keys(self, files: list[Path]) -> None:
        """Install the key files and the drop-in that enables them."""
        keys, drop_ins = self.root / "etc/lessor/keys", self.root / "etc/systemd/system/lessor.service.d"
        keys.mkdir(parents=True)
        drop_ins.mkdir(parents=True)
        for file in files:
            shutil.copy(file, keys)
        shutil.copy(FILES / "keys.conf", drop_ins)

    def start(self, release: dict[str, str] | None = None) -> None:
        """Start the node. `release` has the variables that select another release."""
        self.data.mkdir(int(UNIT["StateDirectoryMode"], 8), parents=True, exist_ok=True)
        drop_ins = [read_settings(file.read_text()) for file in self.root.glob("etc/systemd/system/lessor.service.d/*")]
        variables = dict(self._local(item["Environment"]).split("=") for item in (UNIT, *drop_ins))
        program, *argv = self._local(UNIT["ExecStart"]).split()
        assert program == "/opt/lessor/bin/lessor"
        command = [sys.executable, "-m", "lessor", *argv, "--parent", str(os.getpid())]
        self._process = subprocess.Popen(command, env=os.environ | variables | (release or {}))
        until(lambda: self.probe("livez"), "the node is alive")

    def probe(self, page: str) -> bool:
        try:
            return get(f"http://127.0.0.1:{self._http_port}/{page}")[0] == 200
        except ConnectionError:
            return False

    def close(self) -> None:
        if self._process is not None:
            self._process.send_signal(signal.SIGKILL)
            self._process.wait()

    def _local(self, text: str) -> str:
        return re.sub(r"/(etc|var)\b", lambda found: f"{self.root}{found[0]}", text)


@pytest.fixture
def endpoints() -> dict[int, str]:
    return free_endpoints(3)


@pytest.fixture
def hosts(tmp_path: Path, endpoints: dict[int, str]) -> Iterator[list[Host]]:
    with ExitStack() as stack:
        yield [
            stack.enter_context(closing(Host(tmp_path / f"h{node}", node, endpoints, port)))
            for node, port in zip(endpoints, free_ports(3), strict=True)
        ]


def install_keys(hosts: list[Host], directory: Path) -> Path:
    """Give the hosts key files, and return the operator's key."""
    keys = directory / "keys"
    assert run_process("keys", "new", "service", "node-1", "node-2", "node-3", "operator", cwd=directory).code == 0
    for node, host in enumerate(hosts, start=1):
        host.install_keys([keys / "service.key", keys / f"node-{node}.key", *keys.glob("*.pub")])
    return keys / "operator.key"


@pytest.mark.deep
@pytest.mark.parametrize("secure", [False, True], ids=["plain", "keys"])
def test_a_node_that_lost_its_disk_waits_to_be_replaced(
    hosts: list[Host], endpoints: dict[int, str], tmp_path: Path, *, secure: bool
) -> None:
    key = install_keys(hosts, tmp_path) if secure else None

    def succeed(*argv: str) -> str:
        result = run_process(*argv, "--config", str(hosts[0].config), *(["--key", str(key)] if key else []))
        assert result.code == 0, result
        return result.out

    for host in hosts:
        host.start()
    assert " initialized" in succeed("init")
    with lessor.connect(list(endpoints.values()), key=key) as client:
        token = client.acquire("x", ttl=600, detached=True, timeout=60).token

    lost = hosts[0]
    lost.close()
    shutil.rmtree(lost.data)
    lost.start()
    assert "already exists" in succeed("init")
    with lessor.connect(list(endpoints.values()), key=key) as client:
        assert client.acquire("y", ttl=60, timeout=60).token > token
    assert not lost.probe("readyz"), "a supervisor must not count a node without a vote towards the majority"

    succeed("member", "replace", "1")
    until(lambda: lost.probe("readyz"), "the replaced node is ready")
    hosts[1].close()
    with lessor.connect(list(endpoints.values()), key=key) as client:
        assert client.acquire("z", ttl=60, timeout=60).held
        assert client.describe("x")[0].token == token


@pytest.mark.deep
def test_restored_directories_need_no_init(hosts: list[Host], endpoints: dict[int, str], tmp_path: Path) -> None:
    with Cluster(1) as old, lessor.connect(old.endpoints) as client:
        lease = client.acquire("x", ttl=60)
        lease.release()  # otherwise the new cluster would wait for it to expire
        assert run_process("backup", "saved", "--endpoints", old.endpoints, cwd=tmp_path).code == 0
    members = ",".join(f"{node}={endpoint}" for node, endpoint in endpoints.items())
    result = run_process(
        "restore", "saved", "--cluster", members, "--into", "new", "--longest-lease", "0", cwd=tmp_path
    )
    assert result.code == 0, result
    for node, host in enumerate(hosts, start=1):
        shutil.copytree(tmp_path / f"new/node{node}", host.data)
        host.start()
    with lessor.connect(list(endpoints.values())) as client:
        assert client.acquire("x", ttl=60, timeout=60).token > lease.token


@pytest.mark.deep
@pytest.mark.parametrize("secure", [False, True], ids=["plain", "keys"])
def test_the_last_release_is_upgraded_and_restored_again(
    hosts: list[Host], endpoints: dict[int, str], tmp_path: Path, *, secure: bool
) -> None:
    try:
        old = unpack(COMMITS[LAST_RELEASE], tmp_path / "old")
    except subprocess.CalledProcessError:
        pytest.skip("this checkout does not contain the last release")
    key = install_keys(hosts, tmp_path) if secure else None
    addresses = list(endpoints.values())

    def succeed(*argv: str, release: dict[str, str]) -> None:
        command = [sys.executable, "-m", "lessor", *argv, "--config", hosts[0].config]
        variables = {"LESSOR_KEY": str(key or ""), "LESSOR_REQUEST_TIMEOUT": "60"}
        subprocess.run(command, cwd=tmp_path, env=os.environ | variables | release, check=True)

    for host in hosts:
        host.start(old)
    succeed("init", release=old)
    with lessor.connect(addresses, key=key) as client:
        lease = client.acquire("x", ttl=60, timeout=60)
        lease.write(b"saved")
        lease.release()
        succeed("backup", "before", release={})
        token = client.acquire("y", ttl=600, detached=True, timeout=60).token
        for node, host in enumerate(hosts, start=1):
            succeed("member", "can-stop", str(node), release={})
            host.close()
            host.start()
        wait_for_upgrade(addresses, key)
        assert client.validate(token)
    if secure:
        assert "accepts only clients with a key" in run_process("ls", "--config", str(hosts[0].config)).err

    members = ",".join(f"{node}={endpoint}" for node, endpoint in endpoints.items())
    for host in hosts:
        host.close()
        shutil.rmtree(host.data)
    succeed("restore", "before", "--cluster", members, "--into", "new", "--longest-lease", "0", release=old)
    for node, host in enumerate(hosts, start=1):
        shutil.copytree(tmp_path / f"new/node{node}", host.data)
        host.start(old)
    with lessor.connect(addresses, key=key) as client:
        assert client.read_register("x").data == b"saved"
        assert client.acquire("y", ttl=60, timeout=60).token > token


@pytest.mark.deep
@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
def test_libpq_uses_tls_and_finds_its_password_in_the_units_home() -> None:
    """If libpq cannot access the home directory, it silently falls back to plaintext."""
    psycopg = pytest.importorskip("psycopg")
    programs = postgres.programs()
    if programs is None or not shutil.which("openssl"):
        pytest.skip("PostgreSQL or openssl is not installed")
    assert UNIT["Environment"] == f"HOME=/var/lib/{UNIT['StateDirectory']}"
    assert UNIT["ProtectHome"] == "tmpfs", "`yes` forbids the home in /etc/passwd, which an older libpq uses"
    nobody, (port,) = pwd.getpwnam("nobody"), free_ports(1)
    # psycopg is imported as root, because the user `nobody` may be unable to read it.
    script = f"""
import os, psycopg, sys
os.setgid({nobody.pw_gid}); os.setuid({nobody.pw_uid})
print(psycopg.connect(sys.argv[1]).pgconn.ssl_in_use)
"""
    with postgres.server(programs) as host:
        folder = Path(host)
        forbidden, home = folder / "forbidden", folder / "home"
        forbidden.mkdir(mode=0)
        prepare = f"""
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout data/server.key -out data/server.crt
        printf 'ssl = on\\nport = {port}\\n' >>data/postgresql.conf
        printf 'local all all trust\\nhost all all 127.0.0.1/32 scram-sha-256\\n' >data/pg_hba.conf
        mkdir -m {UNIT["StateDirectoryMode"]} home && echo '*:*:*:*:secret' >home/.pgpass
        """
        owner = {"user": nobody.pw_uid, "group": nobody.pw_gid}
        subprocess.run(["sh", "-ec", prepare], cwd=folder, umask=0o077, check=True, capture_output=True, **owner)
        with psycopg.connect(host=host, user=postgres.USER, dbname=postgres.DATABASE) as connection:
            connection.execute(f"ALTER USER {postgres.USER} PASSWORD 'secret'")

        def control(*argv: str) -> None:
            command = [programs / "pg_ctl", "--pgdata", "data", "--log", "log", "--mode", "immediate", *argv]
            subprocess.run(command, cwd=folder, check=True, stdout=subprocess.DEVNULL, **owner)

        def uses_tls(home: Path, password: str = "") -> str:
            url = f"postgresql://{postgres.USER}{password}@127.0.0.1:{port}/{postgres.DATABASE}"
            command = [sys.executable, "-c", script, url]
            return subprocess.check_output(command, env=os.environ | {"HOME": str(home)}, text=True).strip()

        control("restart", "--options", f"-k {host} -c listen_addresses=127.0.0.1")
        try:
            assert uses_tls(forbidden / "lessor", ":secret") == "False", "or this test proves nothing"
            assert uses_tls(home) == "True"
        finally:
            control("stop")
