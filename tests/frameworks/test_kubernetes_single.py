"""Follows the manual's procedures for one server on a real Kubernetes cluster, and tries to make it run twice."""

import json
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from ..support.hosts import SAVE_EXPORTS
from ..support.one_server import CLIENTS, Deployment, follow_every_procedure, quoted, typed
from ..support.project import ROOT
from ..support.waiting import until
from .kubernetes import NODES, SOON_S, Kubernetes, kubernetes, missing

pytestmark = [pytest.mark.timeout(900), pytest.mark.deep, pytest.mark.root]

MANIFEST = "deploy/kubernetes/single.yaml"
(IMAGE,) = re.findall(r"image: (.*)", (ROOT / MANIFEST).read_text(encoding="utf-8"))
NEXT_IMAGE, IDLE_IMAGE = f"{IMAGE}-next", f"{IMAGE}-idle"
CREATE_SECRET, APPLY, *WAIT = typed(f"kubectl apply -f {MANIFEST}").splitlines(keepends=True)
SHOP = f"""
apiVersion: v1
kind: Pod
metadata:
  name: shop
spec:
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: shop
      image: {IDLE_IMAGE}
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop: [ALL]
"""


class Single(Deployment):
    lessor = "kubectl exec lessor-0 -- env LESSOR_REQUEST_TIMEOUT=60 LESSOR_SECRET=$LESSOR_SECRET lessor"
    backup = "lessor backup -"
    restore = "kubectl apply -f deploy/kubernetes/restore.yaml"

    def __init__(self, cluster: Kubernetes, directory: Path) -> None:
        self.cluster, self._directory = cluster, directory
        shutil.copytree(ROOT / "deploy", directory / "deploy")

    def type(self, script: str) -> str:
        script = f"[ ! -e exports ] || . ./exports\n{script}\n{SAVE_EXPORTS}"
        return self.cluster.shell(script, self._directory).stdout

    def open_clients(self, key: str) -> "subprocess.Popen[str]":
        secret = self.type("printenv LESSOR_SECRET").strip()
        variables = f"LESSOR_SECRET={secret} LESSOR_ENDPOINTS=lessor://lessor/shop SHOP_KEY={shlex.quote(key)}"
        return self.cluster.open(f"exec kubectl exec --stdin shop -- env {variables} python -c {CLIENTS}")

    def install(self) -> str:
        return self.type("".join([CREATE_SECRET, APPLY, *WAIT, typed("$ kubectl exec lessor-0 -- lessor init")]))

    def restart(self) -> None:
        self.type(typed("kubectl replace -f -"))

    def upgrade(self) -> None:
        self.type(f"sed -i 's|{IMAGE}|{NEXT_IMAGE}|' deploy/kubernetes/*.yaml\n{APPLY}")
        self.type("kubectl rollout status statefulset/lessor")
        assert self.get("pod/lessor-0", ".spec.containers[0].image") == NEXT_IMAGE

    def back_up(self) -> None:
        self.type(typed(self.backup).replace("docker compose exec -T lessor", quoted("kubectl exec lessor-0 --")))

    def lose_volume(self) -> None:
        self.cluster.offer_disk(self.get("pod/lessor-0", ".spec.nodeName"))
        self.type("kubectl delete persistentvolumeclaim data-lessor-0 --wait=false; kubectl delete pod lessor-0")
        self.type("".join(WAIT))

    def grow(self) -> None:
        self.type(typed("kubectl exec lessor-0 -- lessor member update"))

    def get(self, name: str, path: str) -> str:
        return self.cluster.kubectl("get", name, f"--output=jsonpath={{{path}}}", check=False)


@pytest.fixture(scope="module")
def machines() -> Iterator[Kubernetes]:
    """The tests share this Kubernetes, and the last one kills a node."""
    if reason := missing():
        pytest.skip(reason)
    build = ["docker", "build", "--quiet", "--network=host", "--tag"]
    subprocess.run([*build, IMAGE, "--tag", NEXT_IMAGE, ROOT], check=True, timeout=400)
    idle = f'FROM {IMAGE}\nENTRYPOINT ["sleep", "infinity"]'
    subprocess.run([*build, IDLE_IMAGE, "-"], input=idle, text=True, check=True, timeout=400)
    with kubernetes([IMAGE, NEXT_IMAGE, IDLE_IMAGE]) as cluster:
        cluster.kubectl("create", "--filename=-", given=yaml.safe_load(SHOP))
        cluster.kubectl("wait", "pod/shop", "--for=condition=Ready", f"--timeout={SOON_S}s")
        yield cluster


@pytest.fixture
def server(machines: Kubernetes, tmp_path: Path) -> Iterator[Single]:
    machines.kubectl("delete", "secrets,statefulsets,persistentvolumeclaims,persistentvolumes", "--all")
    for node in NODES:
        machines.offer_disk(node)
    yield Single(machines, tmp_path)
    machines.print_state()


def test_every_procedure_works_with_every_client(server: Single) -> None:
    follow_every_procedure(server)


def test_neither_scaling_nor_an_unreachable_machine_starts_a_second_server(server: Single) -> None:
    server.type("export LESSOR_SECRET=$(openssl rand -hex 32)")
    server.install()
    cluster = server.cluster
    uid, node, address = (
        server.get("pod/lessor-0", path) for path in (".metadata.uid", ".spec.nodeName", ".status.podIP")
    )

    cluster.kubectl("scale", "statefulset/lessor", "--replicas=2")
    refusal = "a second server would grant the same locks"
    until(lambda: refusal in cluster.kubectl("logs", "lessor-1", check=False), refusal, timeout=SOON_S, interval=0.5)
    slices = json.loads(cluster.kubectl("get", "endpointslices", "--selector=app=lessor", "--output=json"))["items"]
    assert [endpoint["addresses"] for item in slices for endpoint in item["endpoints"]] == [[address]]
    cluster.kubectl("scale", "statefulset/lessor", "--replicas=1")
    cluster.kubectl("wait", "pod/lessor-1", "--for=delete", f"--timeout={SOON_S}s")

    # Kubernetes cannot tell a dead machine from a partitioned one, and evicts its pods after five minutes, as here.
    cluster.kill_node(node)
    cluster.kubectl("delete", "pod", "lessor-0", "--wait=false", "--grace-period=1")
    cluster.kubectl("rollout", "restart", "statefulset/lessor")
    generation = server.get("statefulset/lessor", ".metadata.generation")
    until(lambda: server.get("statefulset/lessor", ".status.observedGeneration") == generation, "the controller acts")
    assert cluster.kubectl("get", "pods", "--selector=app=lessor", "--output=jsonpath={.items[*].metadata.uid}") == uid
