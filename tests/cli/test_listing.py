"""`lessor ls` and `lessor show` for plain leases."""

import threading

import pytest

import lessor
from lessor.cli import exit_codes

from ..support.waiting import until
from .commands import Run

pytestmark = pytest.mark.shared_node

KEYS = {
    "name",
    "path",
    "mode",
    "count",
    "holders",
    "observing",
    "namespace",
    "holder",
    "token",
    "ttl",
    "expires_in",
    "held_for",
    "session",
    "detached",
    "orphaned",
    "unresponsive_for",
    "data",
    "data_base64",
    "waiting",
}
SHOW_KEYS = KEYS | {
    "mark",
    "rate_limit",
    "quotas",
    "overlapping",
    "kept_back_by",
    "semaphore",
    "pins",
    "closed_for",
    "closed_by",
    "lapsed",
    "register_version",
    "work",
    "last_hold",
}


@pytest.fixture
def lease(client: lessor.Client) -> lessor.Lease:
    return client.acquire("nightly", ttl=30, data="überall".encode())


@pytest.fixture
def waiter(client: lessor.Client, lease: lessor.Lease) -> threading.Thread:
    thread = threading.Thread(target=lambda: client.acquire("nightly", ttl=30, holder="second").release())
    thread.start()
    until(lambda: len(client.describe("nightly")) == 2, "the second client waits")
    return thread


@pytest.mark.own_node
def test_show_prints_everything_about_a_lease(
    service: str, lease: lessor.Lease, waiter: threading.Thread, run: Run
) -> None:
    result = run("show", "nightly", "--json", "--endpoints", service)
    assert result.code == 0
    details = result.json
    assert set(details) == SHOW_KEYS
    assert (details["name"], details["namespace"], details["holder"]) == ("nightly", "default", "tester")
    assert (details["token"], details["ttl"], details["detached"]) == (lease.token, 30, False)
    assert 0 < details["expires_in"] <= 30
    assert details["session"] > 0
    assert details["data"] == "überall"
    assert [waiting["holder"] for waiting in details["waiting"]] == ["second"]

    text = run("show", "nightly", "--endpoints", service)
    assert text.code == 0
    for expected in ("tester", str(lease.token), "überall", "1. second"):
        assert expected in text.out

    lease.release()
    waiter.join(60)


@pytest.mark.slow
@pytest.mark.own_node
def test_show_of_a_free_name_fails_with_the_same_json_keys(service: str, run: Run) -> None:
    result = run("show", "free", "--json", "--endpoints", service)
    assert result.code == exit_codes.FAILED
    assert set(result.json) == SHOW_KEYS
    assert (result.json["name"], result.json["holder"], result.json["waiting"]) == ("free", None, [])
    assert result.err == ""
    text = run("show", "free", "--endpoints", service)
    assert text.code == exit_codes.FAILED
    assert "nobody holds 'free' in namespace 'default'" in text.err


@pytest.mark.slow
def test_binary_data_is_shown_in_base64_without_control_codes(service: str, client: lessor.Client, run: Run) -> None:
    with client.lock("bytes", data=b"\xff\x00"), client.lock("codes", data=b"\x1b[31m\n"):
        details = run("show", "bytes", "--json", "--endpoints", service).json
        assert (details["data"], details["data_base64"]) == (None, "/wA=")
        assert "/wA= (base64)" in run("show", "bytes", "--endpoints", service).out
        assert "\x1b" not in run("show", "codes", "--endpoints", service).out


def test_show_marks_a_detached_lease(service: str, client: lessor.Client, run: Run) -> None:
    lease = client.acquire("detached", ttl=30, detached=True)
    assert run("show", "detached", "--json", "--endpoints", service).json["detached"] is True
    assert "detached" in run("show", "detached", "--endpoints", service).out
    lease.release()


def test_ls_lists_every_lease_by_name(service: str, client: lessor.Client, run: Run) -> None:
    with client.lock("b"), client.lock("a"):
        leases = run("ls", "--json", "--endpoints", service).json["leases"]
        assert [lease["name"] for lease in leases] == ["a", "b"]
        assert all(set(lease) == KEYS for lease in leases)
        header, *lines = run("ls", "--endpoints", service).out.splitlines()
        assert header.split() == ["NAME", "HOLDER", "TOKEN", "MODE", "HELD", "EXPIRES", "WAITING"]
        assert [line.split()[0] for line in lines] == ["a", "b"]


@pytest.mark.slow
@pytest.mark.own_node
def test_ls_lists_one_namespace_unless_all_is_given(service: str, client: lessor.Client, run: Run) -> None:
    with lessor.connect(service, namespace="other") as elsewhere, client.lock("here"), elsewhere.lock("there"):

        def names(*arguments: str) -> list[str]:
            leases = run("ls", "--json", "--endpoints", service, *arguments).json["leases"]
            return [f"{lease['namespace']}/{lease['name']}" for lease in leases]

        assert names() == ["default/here"]
        assert names("--namespace", "other") == ["other/there"]
        assert names("--all") == ["default/here", "other/there"]
        assert run("ls", "--all", "--endpoints", service).out.startswith("NAMESPACE")


def test_ls_reports_an_empty_list(service: str, run: Run) -> None:
    result = run("ls", "--endpoints", service)
    assert result.code == 0
    assert "no leases in" in result.err
    assert run("ls", "--json", "--endpoints", service).json == {"leases": [], "mark_count": 0}


@pytest.mark.slow
def test_ls_filters_and_limits_but_shows_whole_queues(
    service: str, client: lessor.Client, lease: lessor.Lease, waiter: threading.Thread, run: Run
) -> None:
    def list_names(*flags: str) -> list[tuple[str, int]]:
        entries = run("ls", "--json", "--endpoints", service, *flags).json["leases"]
        return [(entry["name"], len(entry["waiting"])) for entry in entries]

    with client.lock("weekly", holder="other"), client.lock("daily"):
        assert list_names("--search", "NIGHT") == [("nightly", 1)]
        assert list_names("--held-by", "tester") == list_names("--limit", "2") == [("daily", 0), ("nightly", 1)]
        assert "showing 1 of 3" in run("ls", "--limit", "1", "--endpoints", service).err
        assert "no matching leases" in run("ls", "--search", "monthly", "--endpoints", service).err
    lease.release()
    waiter.join()
