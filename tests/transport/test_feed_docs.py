"""The example subscribers of the event feed work as written, and its tables are complete."""

import dataclasses
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import lessor
from lessor.core import limits
from lessor.core.effects import Role
from lessor.core.endpoints import for_role
from lessor.core.wire import causes
from lessor.core.wire.events import KINDS, Event
from lessor.testing.local_cluster import LocalCluster
from lessor.transport.security.keys import make_key, read_client_credentials, read_service_keys

from ..docs.manual import example, page_with
from ..docs.output import to_pattern
from ..support.nodes import running_node
from ..support.project import ROOT
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until

RESUMING = (ROOT / "examples/follow_events.py").read_text(encoding="utf-8")
LIVE = example("feed.connect(sys.argv[1])", language="python").text
COMPLETE = (ROOT / "examples/read_events.py").read_text(encoding="utf-8")
JAVASCRIPT = (ROOT / "examples/subscriber.js").read_text(encoding="utf-8")


@dataclasses.dataclass
class Service:
    """A node, a client of the namespace "shop", and the environment of a monitor that may see only that."""

    endpoint: str
    client: lessor.Client
    environment: dict[str, str]

    @contextmanager
    def running(self, output: Path, *command: str) -> Iterator[None]:
        """Run a monitor during the block, and append its output to a file."""
        with output.open("a") as file, subprocess.Popen(command, stdout=file, env=self.environment) as process:
            try:
                yield
            finally:
                process.kill()


@pytest.fixture(scope="module", params=mostly_slow(["without keys", "with a key file", "with an issued key"]))
def service(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    with LocalCluster(1, secure=request.param != "without keys") as cluster:
        cluster.start()
        cluster.wait_for_leader()
        environment = dict(os.environ)
        with lessor.connect(cluster.endpoints, "shop") as client:
            if cluster.key_dir:
                services = read_service_keys(cluster.key_dir)[0]
                path, public = make_key(tmp_path_factory.mktemp("keys"), "monitor", services=services)
                allow = ["keys", "allow", "monitor", "--public", public, "--right", "see", "--namespace", "shop"]
                subprocess.run([sys.executable, "-m", "lessor", *allow, "--endpoints", cluster.endpoints], check=True)
                is_file = request.param == "with a key file"
                environment["LESSOR_KEY"] = str(path) if is_file else read_client_credentials(path).to_line()
            yield Service(cluster.endpoints, client, environment)


def check_shown(shown: str, lines: list[str]) -> None:
    """Compare with the output that the manual shows. Only the revisions may differ."""
    assert re.fullmatch(to_pattern(shown), "\n".join(lines) + "\n"), lines


def check_live(service: Service, output: Path, *command: str) -> None:
    """Check that the program prints every event once it is connected."""
    client = service.client
    with service.running(output, *command):

        def is_connected() -> str:
            client.acquire("x").release()
            return output.read_text()

        until(is_connected, "the subscriber prints something")
        client.acquire(("jobs", "sync")).release()
        last = client.revision()
        until(lambda: f"\n{last} " in output.read_text(), "it prints the last event")
        lines = output.read_text().splitlines()
    assert lines[-2:] == [f"{last - 1} granted jobs/sync", f"{last} released jobs/sync"]
    check_shown(example(LIVE).output, lines[-2:])
    assert [int(line.split()[0]) for line in lines] == list(range(last - len(lines) + 1, last + 1))


@pytest.mark.deep
def test_the_consumer_resumes_from_its_saved_revision(service: Service, tmp_path: Path) -> None:
    output, saved, client = tmp_path / "output", tmp_path / "revision", service.client
    command = (sys.executable, "-c", RESUMING, service.endpoint.replace("tcp", "lessor") + "/shop", str(saved))
    client.acquire("before").release()
    first = client.revision() + 1
    with service.running(output, *command):
        until(saved.exists, "it has started")
        client.acquire("import").release()
        until(lambda: int(saved.read_text()) > first, "it has saved its revision")
    client.acquire("export").release()
    with service.running(output, *command):
        until(lambda: "released export" in output.read_text(), "it has caught up")
    events = ["granted import", "released import", "granted export", "released export"]
    assert output.read_text().splitlines() == [f"{revision} {text}" for revision, text in enumerate(events, first)]


def test_the_minimal_subscriber_prints_events(service: Service, tmp_path: Path) -> None:
    check_live(service, tmp_path / "output", sys.executable, "-c", LIVE, for_role(service.endpoint, Role.FEED), "shop")


@pytest.mark.slow
def test_the_subscriber_for_node_js_prints_events(service: Service, tmp_path: Path) -> None:
    node_js = shutil.which("node")
    if node_js is None:
        pytest.skip("needs Node.js")
    packages = subprocess.run([node_js, "-e", "require('zeromq'); require('cbor-x')"], capture_output=True, check=False)
    if packages.returncode:
        pytest.skip("needs `npm install zeromq cbor-x`, and NODE_PATH with the directory node_modules")
    program = tmp_path / "subscriber.js"
    program.write_text(JAVASCRIPT)
    check_live(service, tmp_path / "output", node_js, str(program), for_role(service.endpoint, Role.FEED), "shop")


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("node"), reason="needs Node.js")
def test_the_subscriber_for_node_js_can_serialize_a_64_bit_revision() -> None:
    """Its two packages are stubs, so that this runs without them."""
    stubs = """
    class Feed { connect() {} subscribe() {} *[Symbol.iterator]() { yield []; } }
    const decoded = [1, [[90, 1798750000000001n, 1, 1, "granted", "shop", ["job"]]]];
    require = () => ({ Subscriber: Feed, decode: () => decoded });
    console.log = (...values) => process.stdout.write(JSON.stringify(values));
    delete process.env.LESSOR_KEY;
    """
    output = subprocess.check_output(["node", "-e", stubs + JAVASCRIPT], text=True)
    assert output == '[1798750000000001,"granted","job"]'


@pytest.mark.slow
@pytest.mark.parametrize("secret", ["0123456789abcdef" * 4, "a/secret+with=a/slash" * 20])
@pytest.mark.parametrize("program", mostly_deep(["resuming", "live", "complete", "JavaScript"]))
def test_no_subscriber_prints_a_secret_that_was_put_in_place_of_a_key(
    node: lessor.Embedded, tmp_path: Path, program: str, secret: str
) -> None:
    if program == "JavaScript" and not shutil.which("node"):
        pytest.skip("needs Node.js")
    stubs = "const real = require; require = (name) => (['zeromq', 'cbor-x'].includes(name) ? fake : real(name));"
    stubs += "const fake = { Subscriber: class {} };"
    nowhere = f"ipc://{tmp_path}/node:1"
    command = {
        "resuming": [sys.executable, "-c", RESUMING, node.endpoints, str(tmp_path / "revision")],
        "live": [sys.executable, "-c", LIVE, nowhere, "shop"],
        "complete": [sys.executable, "-c", COMPLETE, "0", nowhere],
        "JavaScript": ["node", "-e", stubs + JAVASCRIPT],
    }[program]
    environment = os.environ | {"LESSOR_KEY": secret}
    ended = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ended.returncode == 1
    assert secret[:20] not in ended.stdout + ended.stderr
    assert "`lessor keys issue`" in ended.stderr


@pytest.mark.slow
def test_the_complete_subscriber_prints_events(service: Service, tmp_path: Path) -> None:
    service.client.ping()
    since = str(service.client.revision())
    check_live(service, tmp_path / "output", sys.executable, "-c", COMPLETE, since, service.endpoint)


def test_the_complete_subscriber_prints_the_events_that_it_missed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 6)
    monkeypatch.setattr(limits, "EVENT_ARCHIVE_BYTES_MAX", 0)
    monkeypatch.delenv("LESSOR_KEY", raising=False)
    output = tmp_path / "output"
    with running_node(tmp_path / "data") as small, lessor.connect(small.endpoints) as client:
        for _ in range(10):
            client.acquire(("jobs", "sync")).release()
    with running_node(tmp_path / "data") as small, lessor.connect(small.endpoints) as client:
        last = client.revision()
        with Service(small.endpoints, client, dict(os.environ)).running(
            output, sys.executable, "-c", COMPLETE, "3", small.endpoints
        ):
            until(lambda: f"\n{last} " in output.read_text(), "it prints the last event")
    first, *lines = output.read_text().splitlines()
    assert first == f"missed 4 to {last - 6}"
    assert [int(line.split()[0]) for line in lines] == list(range(last - 5, last + 1))
    release = next(index for index, line in enumerate(lines) if "released" in line)
    check_shown(example("missed 4 to", language="output").text, [first, *lines[release : release + 2]])


# --- tables ----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_tables_contain_every_field_kind_and_cause() -> None:
    page = page_with("## Kinds").text
    rows = re.findall(r"^\| (\d+) \| `(\w+)` \|", page, re.MULTILINE)
    assert rows == [(str(item), field.name) for item, field in enumerate(dataclasses.fields(Event), start=1)]
    kinds = page.partition("## Kinds")[2].partition("\n## ")[0]
    documented = re.findall(r"`(\w+)`", kinds)
    codes = {value for name, value in vars(causes).items() if name.isupper() and isinstance(value, str)}
    assert {*documented} == {*KINDS} | codes - {causes.TAKEN_OVER}, "nobody is taken over without keeping it"
    assert f"{limits.EVENTS_RETAINED:,} events" in page
    assert f"{limits.EVENT_ARCHIVE_BYTES_MAX >> 20} MiB" in page
