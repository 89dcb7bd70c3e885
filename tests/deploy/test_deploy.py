"""Checks the commands, ports and data paths in deploy/ against what lessor accepts."""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml

from lessor.cli.app import build_parser
from lessor.cli.config import load_config
from lessor.core import limits
from lessor.core.diagnostics.capacity import DISK_LOW_BYTES
from lessor.core.effects import Role

from ..docs.manual import example, examples, page_with
from ..support.project import ROOT
from ..support.sockets import free_port

DEPLOY = ROOT / "deploy"
COMPOSE = DEPLOY / "compose/compose.yaml"
IMAGE = {"LESSOR_DATA": "/data", "LESSOR_BIND": "*"}
"""What the Dockerfile sets."""


def parse_node_options(
    monkeypatch: pytest.MonkeyPatch, argv: list[str], variables: dict[str, Any], config: str = ""
) -> Any:
    """Return the options with which a node starts."""
    for name in [name for name in os.environ if name.startswith("LESSOR_")]:
        monkeypatch.delenv(name)
    for name, value in variables.items():
        monkeypatch.setenv(name, str(value))
    parser = build_parser()
    options = parser.parse_args(argv)
    options.parser.resolve_options(options, load_config(config, parser))
    return options


def test_the_systemd_unit_starts_a_node(monkeypatch: pytest.MonkeyPatch) -> None:
    unit = (DEPLOY / "systemd/lessor.service").read_text()
    settings = dict(re.findall(r"^(\w+)=(.*)$", unit, re.MULTILINE))
    program, *argv = settings["ExecStart"].split()
    assert program.endswith("/bin/lessor")
    index = argv.index("/etc/lessor.toml")
    argv[index] = config = str(DEPLOY / "systemd/lessor.toml")
    options = parse_node_options(monkeypatch, argv, {}, config)
    assert options.node_id in options.cluster
    assert str(options.data) == f"/var/lib/{settings['StateDirectory']}"
    assert options.join
    assert (options.http_host, options.http_port) == ("*", 7416), "docs/operations/monitoring.md scrapes this port"
    assert tomllib.loads(Path(config).read_text())["endpoints"] == list(options.cluster.values())


def test_the_kubernetes_pods_are_the_cluster_members(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    service, budget, nodes = yaml.safe_load_all((DEPLOY / "kubernetes/lessor.yaml").read_text())
    assert (service["kind"], budget["kind"], nodes["kind"]) == ("Service", "PodDisruptionBudget", "StatefulSet")
    name, count = nodes["metadata"]["name"], nodes["spec"]["replicas"]
    pod = nodes["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    variables = {item["name"]: item["value"] for item in container["env"] if "value" in item}
    program = tmp_path / "lessor"  # shows how it was started
    program.write_text('#!/bin/sh\necho "$@"\n')
    program.chmod(0o755)
    for pod_number in range(count):
        host = f"{name}-{pod_number}"
        env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "HOSTNAME": host}
        command_line = subprocess.run(container["command"], env=env, capture_output=True, text=True, check=True).stdout
        options = parse_node_options(monkeypatch, command_line.split(), variables)
        assert options.cluster[options.node_id] == f"tcp://{host}.{service['metadata']['name']}:7411"
        assert len(options.cluster) == count
        assert options.join
        assert variables["LESSOR_ENDPOINTS"] == ",".join(options.cluster.values())
    assert nodes["spec"]["updateStrategy"]["type"] == "OnDelete", "a rolling update can take the majority down"
    ports = [item["port"] for item in service["spec"]["ports"]]
    assert ports == [*range(7411, 7411 + limits.PORTS_PER_NODE), options.http_port]
    assert [item["name"] for item in service["spec"]["ports"][1:5]] == [Role(n).name.lower() for n in range(1, 5)]
    probes = [container[f"{kind}Probe"] for kind in ("startup", "readiness", "liveness")]
    assert {probe["httpGet"]["port"] for probe in probes} == {options.http_port}
    assert [mount["mountPath"] for mount in container["volumeMounts"]] == [str(options.data)]
    labels = nodes["spec"]["template"]["metadata"]["labels"]
    assert labels == service["spec"]["selector"] == budget["spec"]["selector"]["matchLabels"]


def test_every_pod_has_the_settings_of_the_restricted_standard() -> None:
    """The deep tests in tests/frameworks/ ask a real API server, which also knows what a pod must not have."""
    texts = [path.read_text() for path in (DEPLOY / "kubernetes").glob("*.yaml")]
    texts.append((ROOT / "examples/deployment.yaml").read_text())
    texts += [block.text for block in examples("yaml") if "apiVersion:" in block.text]
    pods = []
    for manifest in (manifest for text in texts for manifest in yaml.safe_load_all(text)):
        spec = manifest.get("spec", {})
        spec = spec.get("jobTemplate", {}).get("spec", spec)
        spec = spec.get("template", {}).get("spec", spec)
        if "containers" in spec:
            pods.append((manifest["metadata"]["name"], spec))
    assert {name for name, _ in pods} >= {"lessor", "lessor-restore", "import-orders", "no-imports", "order-worker"}
    for name, pod in pods:
        for container in (*pod.get("initContainers", ()), *pod["containers"]):
            own = container.get("securityContext", {})
            assert (own.get("allowPrivilegeEscalation"), own.get("capabilities")) == (False, {"drop": ["ALL"]}), name
            settings = pod["securityContext"] | own
            assert (settings["runAsNonRoot"], settings["seccompProfile"]) == (True, {"type": "RuntimeDefault"}), name
            assert settings["runAsUser"] > 0, "the kubelet refuses an image whose user is root, or is given by name"


def test_compose_starts_one_node_on_each_host(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = (DEPLOY / "compose/example.env").read_text().splitlines()
    given = dict(line.split("=") for line in lines if line and not line.startswith("#"))
    text = re.sub(r"\$\{(\w+)(?::([?-])([^}]*))?\}", lambda match: given.get(match[1], match[3]), COMPOSE.read_text())
    (service,) = yaml.safe_load(text)["services"].values()
    options = parse_node_options(monkeypatch, ["serve"], IMAGE | service["environment"])
    assert options.cluster == {number: f"tcp://{given[f'HOST_{number}']}:7411" for number in (1, 2, 3)}
    assert (options.node_id, options.join) == (1, True)
    assert service["environment"]["LESSOR_ENDPOINTS"] == ",".join(options.cluster.values())
    assert service["volumes"] == [f"data:{options.data}"]
    for name, value in IMAGE.items():
        assert f"{name}={value}" in (ROOT / "Dockerfile").read_text()


@pytest.mark.slow
def test_the_nodes_on_one_machine_wait_for_init(monkeypatch: pytest.MonkeyPatch) -> None:
    services = yaml.safe_load((ROOT / "compose.yaml").read_text().replace("${LESSOR_MORE_MEMBERS:-}", ""))["services"]
    init = services["init"]
    assert "profiles" not in init, "`docker compose up` must start it"
    endpoints = parse_node_options(monkeypatch, init["command"], init["environment"]).endpoints
    for node in range(1, 6):
        options = parse_node_options(monkeypatch, ["serve"], services[f"node{node}"]["environment"])
        assert (options.join, list(options.cluster.values())) == (None, list(endpoints)), "beyond loopback, they wait"


def test_the_open_cluster_on_one_machine_is_published_only_there() -> None:
    services = yaml.safe_load((ROOT / "compose.yaml").read_text())["services"]
    ports = [port for service in services.values() for port in service.get("ports", ())]
    assert ports
    assert all(port.startswith("127.0.0.1:") for port in ports)
    secure = yaml.safe_load((ROOT / "compose.secure.yaml").read_text())["services"]
    assert {secure[f"node{node}"]["environment"]["LESSOR_INSECURE"] for node in range(1, 6)} == {"no"}


def test_the_recommended_disk_never_raises_the_alert() -> None:
    rules = yaml.safe_load((ROOT / "examples/monitoring/alerts.yml").read_text())["groups"][0]["rules"]
    (rule,) = (rule for rule in rules if rule["alert"] == "LessorDiskNearlyFull")
    assert (rule["expr"], DISK_LOW_BYTES) == ("lessor_disk_free_bytes < 1024 ^ 3", 1024**3)
    page = page_with("GiB for each node is enough").text
    ((enough, used),) = re.findall(r"(\d+) GiB for each node is enough. A node uses at most (\d+) GiB", page)
    assert int(used) * 1024**3 >= 400e6 + 3 * limits.STATE_BYTES_MAX  # docs/operations/storage.md, "Disk space"
    assert (int(enough) - int(used)) * 1024**3 > DISK_LOW_BYTES
    (claimed,) = re.findall(r"storage: (\d+)Gi", (DEPLOY / "kubernetes/lessor.yaml").read_text())
    assert int(claimed) >= int(enough)


def test_an_open_cluster_can_use_these_files_only_with_the_override() -> None:
    """Its .env has no secret, and its volume must keep its name."""
    compose = yaml.safe_load(COMPOSE.read_text())
    environment = compose["services"]["lessor"]["environment"]
    assert environment["LESSOR_SECRET"] == "${LESSOR_SECRET:-}"
    assert environment["LESSOR_INSECURE"] == "${LESSOR_INSECURE:-false}"
    assert compose["volumes"] == {"data": None}
    assert "LESSOR_SECRET" not in (DEPLOY / "systemd/lessor.service").read_text()


@pytest.mark.parametrize("manifest", ["lessor.yaml", "single.yaml"])
def test_a_pod_does_not_start_without_its_secret(manifest: str) -> None:
    *_, nodes = yaml.safe_load_all((DEPLOY / "kubernetes" / manifest).read_text())
    variables = {item["name"]: item for item in nodes["spec"]["template"]["spec"]["containers"][0]["env"]}
    assert variables["LESSOR_SECRET"]["valueFrom"] == {"secretKeyRef": {"name": "lessor-secret", "key": "secret"}}
    assert "LESSOR_INSECURE" not in variables


@pytest.mark.slow
def test_a_node_refuses_the_placeholder_for_the_secret(tmp_path: Path) -> None:
    (placeholder,) = re.findall(r"^LESSOR_SECRET=(.+)", (DEPLOY / "compose/example.env").read_text(), re.MULTILINE)
    command = [sys.executable, "-m", "lessor", "serve", "--data", tmp_path, "--port", str(free_port())]
    environment = os.environ | {"LESSOR_SECRET": placeholder}
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert (result.returncode, "openssl rand -hex 32" in result.stderr) == (2, True)


def test_every_secure_container_requires_the_secret() -> None:
    plain = yaml.safe_load((ROOT / "compose.yaml").read_text())["services"]
    secure = yaml.safe_load((ROOT / "compose.secure.yaml").read_text())["services"]
    assert set(secure) == set(plain)
    assert all(service["environment"]["LESSOR_SECRET"].startswith("${LESSOR_SECRET:?") for service in secure.values())


@pytest.mark.slow
@pytest.mark.skipif(not (shutil.which("make") and shutil.which("openssl")), reason="make or openssl is not installed")
def test_make_up_generates_its_secret_once(tmp_path: Path) -> None:
    compose = tmp_path / "compose"  # records the secret with which the containers are started
    compose.write_text('#!/bin/sh\ncase "$*" in *" up "*) echo "$LESSOR_SECRET" >>used ;; esac\n')
    compose.chmod(0o755)

    def make(*arguments: str) -> str:
        command = ["make", "--no-print-directory", "-f", ROOT / "Makefile", f"COMPOSE={compose}", *arguments]
        return subprocess.check_output(command, cwd=tmp_path, text=True)

    exports, secret = make("up", "SECURE=1"), (tmp_path / "compose.secret").read_text()
    make("up", "SECURE=1")
    assert (tmp_path / "used").read_text() == 2 * secret
    assert (tmp_path / "compose.secret").stat().st_mode & 0o777 == 0o600
    assert secret.strip() not in exports
    assert subprocess.check_output(["sh", "-c", exports + "printenv LESSOR_SECRET"], text=True) == secret
    make("down")
    assert not (tmp_path / "compose.secret").exists()
    assert make("up") == example("make up ", "NODES=5 starts").output
