"""Validates the Kubernetes job manifests and runs their container commands locally."""

import os
import re
import shlex
import signal
from collections.abc import Callable

import pytest
import yaml

from lessor.core.endpoints import parse_list, split_url

from ..docs.manual import page_with
from ..support.processes import has_process_exited
from ..support.waiting import until
from .recipe import SOON_S, Recipe, check_turns


def container_command(site: Recipe, manifest: str) -> str:
    """Return the command of a job's container."""
    job = yaml.safe_load((site.folder / manifest).read_text())
    assert (job["apiVersion"], job["kind"]) == ("batch/v1", "Job")
    assert f"{job['metadata']['name']}.yaml" == manifest
    pod = job["spec"]["template"]["spec"]
    assert pod["restartPolicy"] in ("Never", "OnFailure"), "others are refused for a job"
    (container,) = pod["containers"]
    assert container.keys() == {"name", "image", "securityContext", "command", "env"}
    assert all(isinstance(arg, str) for arg in container["command"]), "YAML reads some arguments as numbers or flags"
    (variable,) = container["env"]
    assert variable["name"] == "LESSOR_ENDPOINTS"
    assert len(parse_list(split_url(variable["value"])[0])) == 3
    site.commands.append(shlex.join(container["command"]))
    return site.commands[-1]


@pytest.mark.deep
def test_jobs_take_turns_when_one_stops_and_when_one_is_killed(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("import-orders.yaml")
    last = check_turns(site, container_command(site, "import-orders.yaml"), stopped=128 + signal.SIGTERM)
    site.finish_work()
    assert last.wait(SOON_S) == 0


@pytest.mark.deep
def test_the_retry_of_a_killed_cron_job_does_the_work(recipe: Callable[[str], Recipe]) -> None:
    """The retry finds the lease of the killed container, so an option that skips a run would skip its work."""
    (advice,) = (text for text in page_with("In a CronJob").prose.split("\n\n") if "In a CronJob" in text)
    added = re.findall(r"\b[Aa]dd\s+`(-[^`]+)`", advice)
    site = recipe("import-orders.yaml")
    command = container_command(site, "import-orders.yaml").replace(" -- ", " ".join(["", *added, "-- "]))
    killed = site.start_unlisted(command)
    site.wait_for_start(1)
    os.killpg(killed.pid, signal.SIGKILL)
    killed.wait(SOON_S)
    until(lambda: has_process_exited(site.notes("began")[0].pid), "the work is killed")
    site.finish_work()
    assert site.start_unlisted(command).wait(SOON_S) == 0
    assert [note.what for note in site.notes()] == ["began", "began", "ended"]
    assert "`concurrencyPolicy: Forbid`" in advice, "otherwise, the runs would pile up behind a slow one"


@pytest.mark.progress_messages
@pytest.mark.slow
def test_no_job_starts_during_maintenance(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("import-orders.yaml")
    maintenance = site.start(container_command(site, "no-imports.yaml"))
    until(lambda: "holding" in site.read_output(maintenance), "it holds the lock")
    job = site.start(container_command(site, "import-orders.yaml"))
    until(lambda: "waiting" in site.read_output(job), "it waits")
    assert site.notes("began") == []
    maintenance.send_signal(signal.SIGTERM)
    site.wait_for_start(1)
    site.finish_work()
    assert (maintenance.wait(SOON_S), job.wait(SOON_S)) == (0, 0)


@pytest.mark.deep
def test_maintenance_is_not_started_again_after_its_hour(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("import-orders.yaml")
    manifest = site.folder / "no-imports.yaml"
    manifest.write_text(manifest.read_text().replace("--max-hold, 1h", "--max-hold, 5s"))
    maintenance = site.start(container_command(site, manifest.name))
    assert maintenance.wait(SOON_S) != 0, "so Kubernetes takes the end for a failure"
    job = yaml.safe_load(manifest.read_text())["spec"]
    assert (job["backoffLimit"], job["template"]["spec"]["restartPolicy"]) == (0, "Never")
