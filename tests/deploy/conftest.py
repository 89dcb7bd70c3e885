"""The image, and three hosts that each have a Docker engine."""

import re
import resource
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from ..support.hosts import DockerHosts, missing_for_docker
from ..support.project import ROOT
from .guide import SERVERS, SETTINGS, erase


@pytest.fixture(scope="module")
def image() -> str:
    if reason := missing_for_docker():
        pytest.skip(reason)
    subprocess.run(["make", "image", "IMAGE=lessor:guide", "ARGS=--quiet"], cwd=ROOT, check=True, timeout=400)
    return "lessor:guide"


@pytest.fixture(scope="module")
def engines(image: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[DockerHosts]:
    (pushed,) = re.findall(r"IMAGE=(\S+)", SETTINGS)
    with DockerHosts(tmp_path_factory.mktemp("containers")) as hosts:
        shutil.copytree(ROOT / "deploy", hosts.directory / "deploy")
        hosts.start_engines(SERVERS, [image])
        for host in SERVERS:
            hosts.run(host, f"docker tag {image} lessor; docker tag {image} {pushed}")
        yield hosts


@pytest.fixture
def hosts(engines: DockerHosts) -> Iterator[DockerHosts]:
    """Hosts without containers or volumes."""
    open_files = min(65536, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
    engines.type("h4", f"export LESSOR_REQUEST_TIMEOUT=60 OPEN_FILES={open_files}")
    yield engines
    (engines.directory / "exports").unlink()
    for host in SERVERS:
        print(host, engines.run(host, "docker logs --tail 50 lessor || true"))  # pytest shows this if the test failed
        erase(engines, host)
