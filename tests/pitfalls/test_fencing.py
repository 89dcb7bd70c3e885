"""Issues in other lock services where fencing tokens are missing, unordered or never checked (P5)."""

import sqlite3
from collections.abc import Iterable
from contextlib import closing
from http import HTTPStatus
from typing import Any

import pytest

import lessor
from lessor.fencing import FencingMiddleware, SqlGuard, StaleToken, TokenGate, resource_of, token_headers

from .conftest import Make


def overtake(make: Make) -> tuple[lessor.Lease, lessor.Lease]:
    """Return a stale lease that an operator broke, and its successor."""
    one, other = make(), make()
    first = one.acquire("job")
    other.break_lease(first.token, "for a test")
    return first, other.acquire("job", timeout=60)


@pytest.mark.slow
def test_dynamodb_record_version_cannot_be_a_fencing_token(make: Make) -> None:
    """amazon-dynamodb-lock-client uses a random UUID for each version. Here tokens always increase."""
    one, other = make(), make()
    tokens = []
    for client in (one, other) * 10:
        with client.lock("x") as lease:
            tokens.append(lease.token)
    assert all(type(token) is int for token in tokens)
    assert tokens == sorted(set(tokens))


def test_redisson_and_others_have_no_fencing_token(client: lessor.Client) -> None:
    """Their users asked for one. Here every lease has a token, and tokens of different names can be compared."""
    tokens = [client.acquire("x").token]
    tried = client.try_acquire("y")
    assert tried is not None
    tokens.append(tried.token)
    with client.read_lock("shelf") as reading, client.lock_all(["a", "b"]) as both:
        tokens += [reading.token, both.token]
    with client.semaphore("seats", limit=4) as seat:
        tokens.append(seat.token)
    tokens.append(client.resume(client.acquire("z", detached=True).ticket()).token)
    assert tokens == sorted(set(tokens))


def test_jraft_users_ask_how_to_use_a_fencing_token(make: Make) -> None:
    """sofa-jraft has tokens, but nothing that checks them. Here a guard for databases does."""
    first, second = overtake(make)
    guard = SqlGuard.sqlite()
    with closing(sqlite3.connect(":memory:")) as connection:
        guard.create_table(connection)
        connection.execute("CREATE TABLE log (token INTEGER)")

        def log(lease: lessor.Lease) -> None:
            with guard.transaction(connection, "job", lease.token) as cursor:
                cursor.execute("INSERT INTO log VALUES (?)", [lease.token])

        log(second)
        with pytest.raises(StaleToken) as stale:
            log(first)
        assert (stale.value.token, stale.value.newest) == (first.token, second.token)
        assert connection.execute("SELECT token FROM log").fetchall() == [(second.token,)]


def test_shedlock_leaves_the_check_to_the_resource(make: Make) -> None:
    """For ShedLock, a generic check is not possible. Here a middleware checks the token before the service runs."""
    first, second = overtake(make)
    tokens_received: list[str] = []

    def service(environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        tokens_received.append(environ["HTTP_X_LESSOR_TOKEN"])
        start_response("200 OK", [])
        return [b""]

    guarded = FencingMiddleware(service, TokenGate())
    statuses: list[int] = []

    def respond(lease: lessor.Lease) -> None:
        [(_, value)] = token_headers(lease).items()
        request = {"REQUEST_METHOD": "PUT", "PATH_INFO": "/job", "HTTP_X_LESSOR_TOKEN": value}
        list(guarded(request, lambda status, *_: statuses.append(int(status.split()[0]))))

    respond(second)
    respond(first)
    assert statuses == [HTTPStatus.OK, HTTPStatus.PRECONDITION_FAILED]
    assert len(tokens_received) == 1, "the refused request did not reach the service"


def test_etcd_example_does_not_compare_the_order_of_tokens(make: Make) -> None:
    """etcd's contrib/lock only checks whether two tokens differ, not which one is older."""
    first, second = overtake(make)
    gate = TokenGate()
    name = resource_of(first)
    gate.admit(name, first.token)
    gate.admit(name, second.token)
    with pytest.raises(StaleToken):
        gate.admit(name, first.token)
    gate.admit(name, second.token)
