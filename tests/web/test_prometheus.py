"""Follows the manual's setup of the alert with a real Prometheus, whose rules count seconds instead of minutes."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

import lessor

from ..cli.test_work_in_service import replica
from ..docs.manual import page_with
from ..support.nodes import running_node
from ..support.project import ROOT
from ..support.sockets import HOST, free_port
from ..support.waiting import until
from .conftest import WebClient

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(not shutil.which("prometheus"), reason="Prometheus is not installed"),
]

SETUP, CONFIG = re.findall(r"```\w+\n(.*?)```", page_with("## Alerting").text.partition("## Alerting")[2], re.DOTALL)[
    :2
]
WORK, ANY = "LessorWorkNotRunning", "Lessor(Work|Spread)"
NAMESPACE = "it's \\"
JOB = ("-a/b", "'; touch hacked; '\"<i>$(touch hacked)\u2028\\")


@contextmanager
def running(script, **options):
    with subprocess.Popen(["sh", "-ec", script], start_new_session=True, **options) as process:
        try:
            yield
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def configure_prometheus(directory, port):
    rules = (ROOT / "examples/monitoring/alerts.yml").read_text(encoding="utf-8")
    (directory / "alerts.yml").write_text(re.sub(r"(\[\d+|for: \d+)m", r"\1s", rules), encoding="utf-8")
    config = yaml.safe_load(CONFIG.replace("web1:9009", f"{HOST}:{port}"))
    del config["scrape_configs"][0]  # the nodes
    config["scrape_configs"][0]["scrape_interval"] = "500ms"
    config["global"] = {"evaluation_interval": "500ms"}
    (directory / "prometheus.yml").write_text(json.dumps(config))


def list_alerts(prometheus, alert):
    """Return the annotations of the firing alerts whose names match, by their kind of work."""
    with suppress(OSError, ValueError):
        alerts = json.loads(prometheus.request("GET", "/api/v1/alerts")[2])["data"]["alerts"]
        firing = [each for each in alerts if each["state"] == "firing" and re.match(alert, each["labels"]["alertname"])]
        return {each["labels"].get("kind"): each["annotations"] for each in firing}
    return {"starting": {}}


@pytest.fixture
def site(tmp_path):
    """A node, `lessor web` and Prometheus. `run` runs the command in a text, and returns its output."""
    web, prometheus = WebClient(free_port()), WebClient(free_port())
    with ExitStack() as stack:
        node = stack.enter_context(running_node(secure=True))
        client = stack.enter_context(lessor.connect(node.endpoints, NAMESPACE, key=node.key))
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        settings = {"PATH": path, "LESSOR_ENDPOINTS": node.endpoints, "LESSOR_KEY": str(node.key)}
        shell = {"cwd": tmp_path, "env": os.environ | settings}

        def run(text):
            command = text[text.index("lessor ") :].split("\n")[0]
            return subprocess.run(["bash", "-c", command], capture_output=True, text=True, check=False, **shell).stdout

        stack.enter_context(running(SETUP.replace("--host '*'", f"--port {web.port}"), **shell))
        configure_prometheus(tmp_path, web.port)
        flags = f"--config.file=prometheus.yml --storage.tsdb.path=data --web.listen-address={prometheus.address}"
        stack.enter_context(running(f"exec prometheus {flags}", **shell))
        yield SimpleNamespace(client=client, web=web, run=run, list_alerts=partial(list_alerts, prometheus))


def test_the_alert_names_a_command_that_leads_to_its_end(site, tmp_path):
    site.client.singleton(JOB, overdue_after="200ms", ttl=600)(lambda: None)()
    with replica(site.client, capacity=3):
        alerts = until(lambda: (found := site.list_alerts(WORK)).keys() == {"job", "spread"} and found, "both fire")
        token = {"Authorization": f"Bearer {(tmp_path / 'web.token').read_text().strip()}"}
        responses = [
            site.web.request("GET", "/metrics", None, token | {"Host": f"{name}:9009"}) for name in ("web1", "x")
        ]
        assert [response[0] for response in responses] == [200, 403]

        assert "add replicas" in site.run(alerts["spread"]["description"])
        shown = site.run(alerts["job"]["description"])
        assert "check that the scheduler still starts it" in shown
        site.run(shown.partition("then use: ")[2])
        with replica(site.client, capacity=3):
            until(lambda: site.list_alerts(ANY) == {}, "the alerts end")
    assert not (tmp_path / "hacked").exists()


@pytest.mark.parametrize(("stuck", "alert"), [("2", WORK), ("0123", "LessorSpreadDown")])
def test_the_alert_on_a_hung_handler_leads_to_its_shard_and_host(site, stuck, alert):
    cured = threading.Event()

    def follow(shard):
        if str(shard.name) in stuck:
            cured.wait()
        while shard.active:
            shard.lease.progress()
            shard.sleep(0.1)

    with replica(site.client, handler=follow, overdue_after="3s"):
        try:
            annotations = until(lambda: site.list_alerts(alert).get("spread"), "the alert fires")
            shown = site.run(annotations["description"])
            assert re.search(rf"shard '?[{stuck}]\b", shown)
            assert f"{socket.gethostname()}:{os.getpid()}" in shown
        finally:
            cured.set()
        until(lambda: site.list_alerts(ANY) == {}, "the alerts end")
