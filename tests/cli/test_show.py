"""`lessor show` and `lessor ls` for readers, semaphores, paths, pins and lock delays."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.client.resources import ResourceSpec, read, units, write

from ..support.waiting import until
from .commands import Run

pytestmark = pytest.mark.shared_node


@pytest.fixture
def other(service: str) -> Iterator[lessor.Client]:
    with lessor.connect(service, holder="other") as connected:
        yield connected


@contextmanager
def waiting(client: lessor.Client, want: ResourceSpec, name: str, before: int) -> Iterator[None]:
    """Keep a client waiting for `want` during the block. `before` is the prior number of claims on `name`."""
    thread = threading.Thread(target=lambda: client.acquire(want, ttl=60).release())
    thread.start()
    until(lambda: len(client.describe(name)) > before, "the client waits")
    yield
    thread.join(60)


def test_show_lists_all_readers_and_the_queue(
    service: str, client: lessor.Client, other: lessor.Client, run: Run
) -> None:
    first, second = client.acquire(read("cat"), data=b"shelf 1"), other.acquire(read("cat"))
    with waiting(client, write("cat"), "cat", 2), waiting(other, read("cat"), "cat", 3):
        details = run("show", "cat", "--json", "--endpoints", service).json
        assert [(holder["holder"], holder["token"], holder["mode"]) for holder in details["holders"]] == [
            ("tester", first.token, "read"),
            ("other", second.token, "read"),
        ]
        assert (details["holder"], details["token"]) == ("tester", first.token), "the first of them"
        queue = [(waiter["place"], waiter["holder"], waiter["mode"]) for waiter in details["waiting"]]
        assert queue == [(1, "tester", "write"), (2, "other", "read")]
        text = run("show", "cat", "--endpoints", service).out
        for expected in ("holders:     2", "shelf 1", "1. tester, waiting for", "2. other, read, waiting for"):
            assert expected in text
        first.release()
        second.release()


@pytest.mark.slow
def test_show_explains_what_blocks_the_first_waiter(
    service: str, client: lessor.Client, other: lessor.Client, run: Run
) -> None:
    lease = other.acquire("b")

    def lock_all() -> None:
        with client.lock_all(["a", "b", "c"]):
            pass

    thread = threading.Thread(target=lock_all)
    thread.start()
    until(lambda: client.describe("a"), "the client waits")
    result = run("show", "a", "--endpoints", service)
    assert f"blocked:     the first waiter also needs 'b', which other holds (token {lease.token})" in result.out
    details = run("show", "a", "--json", "--endpoints", service).json
    assert details["kept_back_by"] == [{"path": ["b"], "holder": "other", "token": lease.token, "waiting": False}]
    with waiting(other, write("a"), "a", 1):
        assert run("show", "b", "--json", "--endpoints", service).json["kept_back_by"] == [], (
            "it is itself the one that blocks"
        )
        lease.release()
    thread.join(60)


def test_a_semaphore_is_shown_with_its_units(
    service: str, client: lessor.Client, other: lessor.Client, run: Run
) -> None:
    with client.lock(units("seats", 3, limit=4)), other.lock(units("seats", 1, limit=4)):
        details = run("show", "seats", "--json", "--endpoints", service).json
        assert (details["semaphore"]["limit"], details["semaphore"]["units"]) == (4, 4)
        assert details["semaphore"]["created"] is False
        assert [(holder["mode"], holder["count"]) for holder in details["holders"]] == [("count", 3), ("count", 1)]
        assert "4 of 4 units held; ephemeral" in run("show", "seats", "--endpoints", service).out
        listing = run("ls", "--endpoints", service).out
        assert "3 of 4 units" in listing
        assert "1 of 4 units" in listing


@pytest.mark.parametrize(
    ("held", "path", "expected"),
    [
        (("users",), "users/42", "above:       'users' is held by other (write, token"),
        (("users", "42"), "users", "below:       --path '/users/42' is held by other (write, token"),
        ((), "users", "above:       the whole namespace is held by other (write, token"),
    ],
)
def test_show_prints_overlapping_leases(
    held: tuple[str, ...], path: str, expected: str, service: str, other: lessor.Client, run: Run
) -> None:
    with other.lock(write(*held)) as lease:
        result = run("show", "--path", path, "--endpoints", service)
        assert result.code == exit_codes.OK, "it is not free"
        assert expected in result.out
        assert "nobody holds this path itself" in result.out
        details = run("show", "--path", path, "--json", "--endpoints", service).json
        assert details["holder"] is None
        assert [(entry["path"], entry["token"]) for entry in details["overlapping"]] == [(list(held), lease.token)]


def test_a_name_with_a_slash_differs_from_a_path(service: str, client: lessor.Client, run: Run) -> None:
    with client.lock("a/b"):
        assert run("show", "a/b", "--endpoints", service).code == exit_codes.OK
        assert run("show", "--path", "a/b", "--endpoints", service).code == exit_codes.FAILED
        assert run("show", "--path", r"a\/b", "--endpoints", service).code == exit_codes.OK


def test_each_path_of_a_claim_is_listed(service: str, client: lessor.Client, run: Run) -> None:
    with client.lock([write("left"), read("sub", "right")]) as lease:
        leases = run("ls", "--json", "--endpoints", service).json["leases"]
        assert [(entry["path"], entry["token"], entry["mode"]) for entry in leases] == [
            (["left"], lease.token, "write"),
            (["sub", "right"], lease.token, "read"),
        ]
        assert "/sub/right" in run("ls", "--endpoints", service).out
        assert "held with:   /sub/right (read)" in run("show", "left", "--endpoints", service).out


def test_show_prints_pins_and_the_register_version(service: str, client: lessor.Client, run: Run) -> None:
    with client.lock("kept") as lease:
        version = lease.write(b"one").version
        client.pin("kept", "ops")
        details = run("show", "kept", "--json", "--endpoints", service).json
        assert (details["pins"], details["register_version"]) == (["ops"], version)
        text = run("show", "kept", "--endpoints", service).out
        assert "pinned by:   ops" in text
        assert f"register:    version {version}" in text
        client.unpin("kept", "ops")


def test_show_reports_how_long_and_why_a_name_is_blocked(service: str, client: lessor.Client, run: Run) -> None:
    """Paths below it are blocked, too."""
    client.create_namespace("delayed", lock_delay=60)
    with lessor.connect(service, "delayed", holder="late") as late:
        lease = late.acquire("x")
        client.break_lease(lease.token, "its disk is full")
        target_args = ("--namespace", "delayed", "--endpoints", service)
        result = run("show", "x", *target_args)
        assert result.code == exit_codes.FAILED
        assert f"last lapse:  lease held by late (token {lease.token}) was broken" in result.out
        assert "its disk is full" in result.out
        assert "closed:      for another" in result.out
        assert "blocked:" not in result.out
        assert "stays blocked for" in result.err
        details = run("show", "x", "--json", *target_args).json
        assert 0 < details["closed_for"] <= 60
        assert (details["lapsed"]["token"], details["lapsed"]["why"]) == (lease.token, "its disk is full")
        assert details["lapsed"]["cause"] == "broken"
        below = run("show", "--path", "x/y", *target_args)
        assert "on 'x' (lock delay)" in below.out
        assert "stays blocked for" in below.err


def test_observers_are_not_in_the_queue(service: str, client: lessor.Client, run: Run) -> None:
    with client.lock("seen"):
        thread = threading.Thread(target=lambda: client.wait_free("seen", 60))
        thread.start()
        until(lambda: len(client.describe("seen")) == 2, "it observes")
        details = run("show", "seen", "--json", "--endpoints", service).json
        assert (details["waiting"], details["observing"]) == ([], 1)
        assert "1 client waiting for it to become free" in run("show", "seen", "--endpoints", service).out
    thread.join(60)
