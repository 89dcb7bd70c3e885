"""Deploys the unmodified job, application and cluster manifests to a real Kubernetes cluster."""

import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml

from ..docs.manual import example
from ..support.project import ROOT
from ..support.waiting import until
from .kubernetes import NODES, RESTRICTED, SOON_S, Kubernetes, Process, kubernetes, missing

pytestmark = [pytest.mark.timeout(600), pytest.mark.deep, pytest.mark.root]  # building images takes long

JOBS = [example(f"# {name}.yaml\n").text for name in ("import-orders", "no-imports")]
MANIFEST = (ROOT / "deploy/kubernetes/lessor.yaml").read_text(encoding="utf-8")

INSTALL = "kubectl apply -f deploy/kubernetes/lessor.yaml"
WORK = ["python", "-m", "shop.orders"]
SHOP = """
FROM {lessor}
USER root
WORKDIR /app
COPY orders.py shop/
COPY order_worker.py ./
RUN chown lessor shop
ENTRYPOINT ["sleep", "infinity"]
"""
ENDINGS = """
import json, lessor, sys
with lessor.connect(sys.argv[1]) as client:
    events = client.events(since=0).events
    print(json.dumps({event.token: event.kind for event in events if event.kind in ("released", "expired", "broken")}))
"""


class Shop:
    """The example jobs from the documentation."""

    def __init__(self, cluster: Kubernetes) -> None:
        self._cluster = cluster
        jobs = [yaml.safe_load(block) for block in JOBS]
        self._jobs = {job["metadata"]["name"]: job for job in jobs}
        (variable,) = jobs[0]["spec"]["template"]["spec"]["containers"][0]["env"]
        self._endpoints = variable["value"]

    def start(self, job: str, name: str = "") -> None:
        """Start a job, optionally under another name, as a second release would."""
        self._cluster.kubectl("apply", "--filename=-", given=self._jobs[job] | {"metadata": {"name": name or job}})

    def waiting(self) -> int:
        """Return how many jobs wait for the lock."""
        return len(self._show()["waiting"])

    def tokens(self) -> list[str]:
        """Return the token of the lock's holder, if it has one."""
        return [str(lease["token"]) for lease in self._show()["holders"]]

    def endings(self) -> dict[str, str]:
        """Return how each lease ended, by its token."""
        return json.loads(self._query("python", "-c", ENDINGS, self._endpoints))

    def ending(self, worker: Process) -> str:
        """Return how the lease of a worker ended."""
        return self.endings()[worker.variables["LESSOR_LOCK_TOKEN"]]

    def at_work(self) -> list[Process]:
        """Return the currently active workers."""
        workers = self._cluster.processes(WORK)
        assert len(workers) <= 1, f"two work at the same time: {workers}"
        return workers

    def next_worker(self, last: Process | None = None) -> Process:
        """Wait until a different worker is active."""
        return until(lambda: [worker for worker in self.at_work() if worker != last], "work begins", timeout=SOON_S)[0]

    def node_of(self, worker: Process) -> str:
        return self._cluster.kubectl("get", "pod", worker.pod, "--output=jsonpath={.spec.nodeName}")

    def _show(self) -> Any:
        show = ["lessor", "show", "import-orders", "--json", "--endpoints", self._endpoints]
        return json.loads(self._query(*show, check=False))  # it exits with 1 while the lock is free

    def _query(self, *command: str, check: bool = True) -> str:
        return self._cluster.kubectl("exec", "lessor-0", "--", *command, check=check)


class Pod(NamedTuple):
    """A pod of the cluster."""

    uid: str
    node: str
    revision: str
    ready: bool


def list_pods(cluster: Kubernetes) -> dict[str, Pod]:
    """Return the pods of the cluster by name, without those that are being deleted."""
    return {
        pod["metadata"]["name"]: Pod(
            pod["metadata"]["uid"],
            pod["spec"].get("nodeName", ""),
            pod["metadata"]["labels"]["controller-revision-hash"],
            any((item["type"], item["status"]) == ("Ready", "True") for item in pod["status"].get("conditions", [])),
        )
        for pod in json.loads(cluster.kubectl("get", "pods", "--selector=app=lessor", "--output=json"))["items"]
        if "deletionTimestamp" not in pod["metadata"]
    }


def ready_pods(cluster: Kubernetes) -> dict[str, Pod]:
    """Wait until all three pods are ready, and return them."""

    def ready() -> dict[str, Pod] | None:
        pods = list_pods(cluster)
        return pods if sum(pod.ready for pod in pods.values()) == 3 else None

    return until(ready, "three pods are ready", timeout=SOON_S, interval=0.5)


def commands(snippet: str) -> list[str]:
    """Return the lines of the documented example that contains the snippet."""
    return example(snippet).text.splitlines()


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubernetes]:
    """Kubernetes with the images that the manifests name. The tests share it, and the last one kills a node."""
    if reason := missing():
        pytest.skip(reason)
    lessor, shop = (re.findall(r"image: (.*)", text)[0] for text in (MANIFEST, JOBS[0]))
    build = ["docker", "build", "--quiet", "--network=host", "--tag"]
    subprocess.run([*build, lessor, ROOT], check=True, timeout=400)
    files = tmp_path_factory.mktemp("shop")
    shutil.copy(ROOT / "tests/support/orders.py", files)
    (files / "order_worker.py").write_text(example("# order_worker.py\n").text)
    context = ["--file=-", str(files)]
    subprocess.run([*build, shop, *context], input=SHOP.format(lessor=lessor), text=True, check=True, timeout=400)
    with kubernetes([lessor, shop]) as cluster:
        yield cluster


@pytest.fixture
def cluster(machines: Kubernetes) -> Iterator[Kubernetes]:
    """Kubernetes without lessor, and with an empty disk on each node."""
    machines.kubectl("delete", "secrets,statefulsets,pods,persistentvolumeclaims,persistentvolumes", "--all")
    for node in NODES:
        machines.offer_disk(node)
    yield machines
    machines.print_state()


def test_every_pod_is_admitted_under_the_restricted_standard(cluster: Kubernetes) -> None:
    """The other tests run the pods under that standard, but a refused one would only make them time out."""
    root = cluster.shell("kubectl run root --image=any --dry-run=server", ROOT, check=False)
    assert 'forbidden: violates PodSecurity "restricted' in root.stderr, "the standard is not enforced"
    apply = "apply --dry-run=server --warnings-as-errors"
    for name in ("lessor", "single", "restore"):
        cluster.shell(f"kubectl {apply} --filename=deploy/kubernetes/{name}.yaml", ROOT)
    cluster.shell(f"kubectl {apply} --kustomize=deploy/kubernetes", ROOT)
    for job in JOBS:
        cluster.kubectl(*apply.split(), "--filename=-", given=yaml.safe_load(job))


def test_the_manifest_applies_to_a_stateful_set_with_rolling_updates(cluster: Kubernetes) -> None:
    *_, nodes = yaml.safe_load_all(MANIFEST)
    del nodes["spec"]["updateStrategy"]
    nodes["spec"]["replicas"] = 0
    cluster.kubectl("apply", "--filename=-", given=nodes)
    for source in ("--filename=deploy/kubernetes/lessor.yaml", "--kustomize=deploy/kubernetes"):
        assert "type: OnDelete" in cluster.shell(f"kubectl apply {source} --dry-run=server --output=yaml", ROOT).stdout


def test_the_key_files_displace_the_secret(cluster: Kubernetes, tmp_path: Path) -> None:
    """A cluster with key files keeps them when the current files are applied."""
    shutil.copytree(ROOT / "deploy", tmp_path / "deploy")
    *prepare, apply = commands("kubectl create secret generic lessor-keys")
    applied = cluster.shell("\n".join([f"({'; '.join(prepare)}) >&2", f"{apply} --dry-run=server -o json"]), tmp_path)
    (nodes,) = (item for item in json.loads(applied.stdout)["items"] if item["kind"] == "StatefulSet")
    pod = nodes["spec"]["template"]["spec"]
    variables = {item["name"]: item.get("value") for item in pod["containers"][0]["env"]}
    assert (variables["LESSOR_KEYS"], "LESSOR_SECRET" in variables) == ("/keys", False)
    assert "operator.key" in cluster.kubectl("describe", "secret", pod["volumes"][0]["secret"]["secretName"])


def test_neither_a_repair_nor_an_upgrade_takes_the_majority_down(cluster: Kubernetes, tmp_path: Path) -> None:
    """Runs with the secret. Pods that must stay up are tracked by UID, which a restart would change."""
    shutil.copytree(ROOT / "deploy", tmp_path / "deploy")
    manifest = tmp_path / "deploy/kubernetes/lessor.yaml"
    apply = INSTALL
    (rollout,) = commands("deploy/kubernetes/rollout.sh")
    rollout = f"PAUSE=0 {rollout}"  # no application is running
    *lose, replace = commands("kubectl delete persistentvolumeclaim")

    def run(*lines: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return cluster.shell("\n".join(lines), tmp_path, check=check)

    def token(pod: str) -> int:
        lock = ["lessor", "lock", "x", "--timeout", "60", "--", "printenv", "LESSOR_LOCK_TOKEN"]
        return int(cluster.kubectl("exec", pod, "--", *lock))

    def uids(*names: str) -> list[str]:
        return [pod.uid for name, pod in list_pods(cluster).items() if name in names]

    run(*commands(INSTALL))
    unauthorized = run("kubectl exec lessor-0 -- env --unset LESSOR_SECRET lessor ls", check=False)
    assert "accepts only clients with a key" in unauthorized.stderr
    first, tokens = ready_pods(cluster), [token("lessor-0")]

    # The lowest pod loses its volume, and the template changes while it is down.
    healthy = uids("lessor-1", "lessor-2")
    cluster.offer_disk(first["lessor-0"].node)
    run(*lose)
    manifest.write_text(MANIFEST.replace("memory: 768Mi", "memory: 769Mi"))
    stuck = run(apply, f"TIMEOUT=5 {rollout}", check=False)
    assert (stuck.returncode, "only 2 of 3 pods are ready" in stuck.stderr) == (1, True), stuck
    assert uids("lessor-1", "lessor-2") == healthy
    tokens.append(token("lessor-1"))

    run(lose[-1], replace, "kubectl exec lessor-0 -- lessor member can-stop 3")
    ready_pods(cluster)
    assert uids("lessor-1", "lessor-2") == healthy

    # A template that cannot start costs one pod, and the next rollout repairs that one first.
    manifest.write_text(MANIFEST.replace("exec lessor serve", "exec lessor serve --no-such-option"))
    healthy = uids("lessor-0", "lessor-1")
    stuck = run(apply, f"TIMEOUT=5 {rollout}", check=False)
    assert (stuck.returncode, stuck.stdout.count("restarting")) == (1, 1), stuck
    assert uids("lessor-0", "lessor-1") == healthy
    tokens.append(token("lessor-0"))  # so the replaced node votes

    manifest.write_text(MANIFEST.replace("memory: 768Mi", "memory: 770Mi"))
    restarted = re.findall(r"restarting (.*)", run(apply, rollout).stdout)
    assert restarted == ["lessor-2", "lessor-1", "lessor-0"]
    assert len({pod.revision for pod in ready_pods(cluster).values()}) == 1
    tokens.append(token("lessor-2"))
    assert tokens == sorted(set(tokens)), "it is still the same cluster"


def test_a_rollout_repairs_a_cluster_in_which_no_pod_is_ready(cluster: Kubernetes, tmp_path: Path) -> None:
    broken = tmp_path / "broken.yaml"
    broken.write_text(MANIFEST.replace("exec lessor serve", "trap exit TERM; sleep 600 & wait #"))
    secret, apply, *wait, _, _ = commands(INSTALL)
    cluster.shell("\n".join([secret, f"kubectl apply -f {broken}", *wait, apply]), ROOT)
    waiting_for_init = cluster.shell("TIMEOUT=5 PAUSE=0 deploy/kubernetes/rollout.sh", ROOT, check=False)
    assert waiting_for_init.stdout.count("restarting") == 3, waiting_for_init


def test_a_rolling_update_of_an_application_hands_its_lock_over(cluster: Kubernetes) -> None:
    """The application runs in another namespace, where the names by which the nodes know each other do not resolve."""
    cluster.shell("\n".join(commands(INSTALL)), ROOT)
    shop = Shop(cluster)
    in_shop = partial(cluster.kubectl, "--namespace=shop")
    create_namespace, *deploy = commands("kubectl apply -f examples/deployment.yaml")
    cluster.shell(create_namespace, ROOT)
    try:
        cluster.kubectl("label", "namespace", "shop", *RESTRICTED)
        cluster.shell("\n".join(deploy), ROOT)
        until(lambda: shop.waiting() == 1, "one replica works, and the other waits", timeout=SOON_S)
        (old_token,) = shop.tokens()
        old_pods = in_shop("get", "pods", "--output=name").split()

        in_shop("rollout", "restart", "deployment/order-worker")
        in_shop("wait", *old_pods, "--for=delete", f"--timeout={SOON_S}s")
        until(lambda: shop.waiting() == 1 and shop.tokens() != [old_token], "a new replica works", timeout=SOON_S)
        endings = shop.endings()
        assert endings[old_token] == "released"
        assert set(endings.values()) == {"released"}, "the old standby may also have held the lock for a moment"
    finally:
        print(in_shop("logs", "--selector=app=order-worker", "--prefix", check=False))
        in_shop("delete", "deployments,pods", "--all")  # they would compete with the next test's jobs


def test_jobs_take_turns_however_they_are_terminated(cluster: Kubernetes, tmp_path: Path) -> None:
    """Runs without a secret, as the manual describes for a trusted network."""
    _, _, *initialize = commands(INSTALL)
    data = "- {name: LESSOR_DATA,"
    manifest = tmp_path / "lessor.yaml"
    manifest.write_text(MANIFEST.replace(data, f'- {{name: LESSOR_INSECURE, value: "true"}}\n            {data}'))
    steps = [*commands("--from-literal=secret="), f"kubectl apply -f {manifest}", *initialize]
    assert "leader" in cluster.shell("\n".join(steps), ROOT).stdout, "the last command shows the nodes"

    shop = Shop(cluster)
    shop.start("no-imports")
    until(lambda: "holding" in cluster.kubectl("logs", "job/no-imports", check=False), "maintenance", timeout=SOON_S)
    for name in ("import-orders", "import-orders-2", "import-orders-3"):
        shop.start("import-orders", name)
    until(lambda: shop.waiting() == 3, "the jobs wait", timeout=SOON_S)
    assert shop.at_work() == []
    cluster.kubectl("delete", "job", "no-imports")
    worker = shop.next_worker()
    assert list(shop.endings().values()) == ["released"]

    cluster.kubectl("delete", "pod", worker.pod, "--wait=false")
    last, worker = worker, shop.next_worker(worker)
    assert shop.ending(last) == "released", "the lock is handed over at once"

    os.kill(os.getsid(worker.pid), signal.SIGKILL)  # the first process of the container
    last, worker = worker, shop.next_worker(worker)
    assert shop.ending(last) == "expired"

    # This also kills one lessor node, and possibly a job that acquires the lock before it notices the shutdown.
    cluster.kubectl("drain", node := shop.node_of(worker))
    last, worker = worker, shop.next_worker(worker)
    cluster.kubectl("uncordon", node)
    ready_pods(cluster)
    assert shop.ending(last) == "released"

    worker = shop.next_worker()
    cluster.kubectl("exec", worker.pod, "--", "touch", "shop/let-go")
    cluster.kubectl("wait", "--for=condition=Complete", f"job/{worker.pod.rpartition('-')[0]}", f"--timeout={SOON_S}s")
    worker = shop.next_worker(worker)

    cluster.kubectl("cordon", node := shop.node_of(worker))  # so that the next job waits on another node
    shop.start("import-orders", "import-orders-4")
    until(lambda: shop.waiting() == 2, "the others wait", timeout=SOON_S)
    cluster.kill_node(node)
    assert shop.next_worker(worker).pod != worker.pod
