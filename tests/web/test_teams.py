"""What a caller may rely on when the server's key has rights on a single namespace."""

import hashlib
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import pytest
from websockets.exceptions import ConnectionClosed

import lessor
from lessor.client import clock
from lessor.core import limits
from lessor.core.gateway import rate_limit
from lessor.transport.security.keys import make_key
from lessor.web.api import readiness, service, tokens

from ..cli.commands import DEAD_ENDPOINT, run_main
from ..support.keyed import Keyed, keyed
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until
from .conftest import WebClient, run_app
from .helpers import LOCK_REQUEST, acquire_lock, call_api


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Keyed]:
    with keyed(tmp_path_factory.mktemp("teams"), 1) as started:
        started.wait_for_upgrade()
        yield started


class Team:
    """A namespace, a key of the same name that may hold locks only there, and an operator's client."""

    def __init__(self, cluster: Keyed, name: str, stack: ExitStack) -> None:
        self.name = name
        self.cluster = cluster
        self.stack = stack
        self.operator = stack.enter_context(lessor.connect(cluster.connect_to, name, key=cluster.key("alice")))
        self.key = make_key(cluster.root / "teams", name, services=(cluster.keys / "service.pub").read_text().split())[
            0
        ]
        self.operator.allow_key(name, self.key.with_suffix(".pub").read_text().split()[0], right="hold", namespace=name)

    def serve(self, *, in_url: bool = True) -> WebClient:
        url = self.cluster.connect_to.replace("tcp:", "lessor:")
        web = self.stack.enter_context(run_app(f"{url}/{self.name}" if in_url else url))
        until(lambda: web.request("GET", "/api/leases")[0] == 200, "the node accepts the key")
        return web

    def post(self, web: WebClient, key: str = "", **fields: Any) -> tuple[int, dict[str, Any]]:
        body = {"path": ["x"], "namespace": self.name, "ttl": 600} | fields
        status, _, content = web.request("POST", "/api/leases", body, {"Idempotency-Key": key} if key else {})
        return status, json.loads(content)

    def await_claims(self, count: int) -> None:
        until(lambda: len(self.operator.describe("x")) == count, f"there are {count} claims")


@pytest.fixture
def team(cluster: Keyed, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Team]:
    monkeypatch.setattr(readiness, "READY_TIMEOUT_S", 60)
    with ExitStack() as stack:
        made = Team(cluster, "team-" + hashlib.sha256(request.node.name.encode()).hexdigest()[:8], stack)
        monkeypatch.setenv("LESSOR_KEY", str(made.key))
        yield made


@pytest.mark.slow
def test_a_namespace_whose_work_is_hidden_does_not_look_empty(team: Team) -> None:
    web = team.serve()
    assert call_api(web, "GET", f"/api/work?namespace={team.name}")["work"] == []
    assert call_api(web, "GET", "/api/work?namespace=other", expected_status=403)["code"] == "not_allowed"


@pytest.mark.parametrize("in_url", mostly_slow([True, False]))
def test_everything_works_in_the_namespace(team: Team, *, in_url: bool) -> None:
    web, cold = team.serve(in_url=in_url), team.serve(in_url=in_url)
    token = team.post(web, "key")[1]["token"]
    url = f"/api/leases/{token}"
    for server in (cold, web):
        assert call_api(server, "POST", f"{url}/renew")["path"] == call_api(server, "GET", url)["path"] == ["x"]
        assert team.post(server, "key")[1]["token"] == token
    assert call_api(web, "GET", "/api/leases")["total"] == call_api(web, "GET", "/api/overview")["held"] == 1
    assert call_api(web, "GET", f"/api/ready?namespace={team.name}") == {"ready": True}
    assert call_api(team.serve(in_url=in_url), "DELETE", url) == {"released": True}
    assert team.post(web, "key")[1]["cause"] == "released"
    with web.websocket(f"namespace={team.name}&abandon-timeout-ms=0") as socket:
        assert acquire_lock(socket) > token


@pytest.mark.slow
def test_a_missing_right_is_not_a_busy_lock(team: Team) -> None:
    web = team.serve()
    token = team.post(web)[1]["token"]
    for key in ("", "key"):
        outcomes = [team.post(web, key, namespace=namespace) for namespace in (team.name, "default")]
        assert [(status, body["code"]) for status, body in outcomes] == [(409, "busy"), (403, "not_allowed")]
    assert call_api(web, "POST", f"/api/leases/{token}/break", {"reason": "no"}, 403)["code"] == "not_allowed"
    assert call_api(web, "GET", "/api/ready?namespace=default", expected_status=403)["code"] == "not_allowed"
    with web.websocket() as socket:
        socket.send(LOCK_REQUEST)
        socket.recv(timeout=60)
        with pytest.raises(ConnectionClosed, match="not_allowed"):
            socket.recv(timeout=60)


@pytest.mark.slow
@pytest.mark.parametrize("mode", mostly_slow(["write", "read"]))
def test_concurrent_retries_get_one_grant_with_a_restricted_key(team: Team, mode: str) -> None:
    with ThreadPoolExecutor(4) as pool:
        responses = list(pool.map(lambda web: team.post(web, "key", mode=mode), [team.serve(), team.serve()] * 2))
    team.await_claims(1)
    assert {body.get("token") for _, body in responses} == {team.operator.describe("x")[0].token}


@pytest.mark.slow
@pytest.mark.parametrize("mode", mostly_slow(["write", "read"]))
def test_the_whole_namespace_can_be_acquired_with_an_idempotency_key(team: Team, mode: str) -> None:
    web = team.serve()
    first, replay = [team.post(web, "key", path=[], mode=mode) for _ in range(2)]
    assert (first[0], first[1]["token"]) == (201, replay[1]["token"])


@pytest.mark.slow
def test_a_key_survives_a_change_of_rights(team: Team) -> None:
    web = team.serve()
    token = team.post(web, "key", mode="read")[1]["token"]
    team.operator.allow_key(team.name, right="hold", namespace=team.name, under="x")
    team.operator.revoke_key(team.name, right="hold", namespace=team.name)
    assert team.post(web, "key", mode="read")[1]["token"] == token


@pytest.mark.slow
def test_keys_in_the_namespace_expire(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "IDEMPOTENCY_RETENTION_MS", 0)
    web = team.serve()
    team.operator.release(team.post(web, "key")[1]["token"])
    until(lambda: team.post(web, "key")[0] == 201, "the key is deleted")


@pytest.mark.slow
@pytest.mark.parametrize("granted_between", mostly_slow([True, False]))
@pytest.mark.parametrize("instances", mostly_deep(mostly_slow([1, 2])))
def test_a_repeated_wait_keeps_its_place(
    team: Team, instances: int, monkeypatch: pytest.MonkeyPatch, *, granted_between: bool
) -> None:
    monkeypatch.setattr(limits, "IDEMPOTENCY_GRACE_MS", 600_000)
    servers, holder = [team.serve() for _ in range(instances)], team.operator.acquire("x")
    status, error = team.post(servers[0], "key", timeout=0.01)
    assert (status, error["code"], error["indefinite"]) == (409, "busy", True)
    place = team.operator.describe("x")[1].claim
    assert team.post(servers[-1], "key", timeout=0.01)[0] == 409
    team.await_claims(2)
    with ThreadPoolExecutor(2) as pool:
        later = pool.submit(team.operator.acquire, "x", timeout=60)
        team.await_claims(3)
        if granted_between:
            holder.release()
        retry = pool.submit(team.post, servers[-1], "key", timeout=60)
        holder.release()
        status, lease = retry.result()
        assert (status, lease["claim"], later.done()) == (201, place, False)
        team.operator.release(lease["token"])


@pytest.mark.slow
def test_an_abandoned_wait_does_not_block_the_name_for_its_ttl(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "IDEMPOTENCY_GRACE_MS", 500)
    web = team.serve()
    with team.operator.lock("x"):
        assert team.post(web, "key", timeout=0.01)[0] == 409
    team.await_claims(0)
    assert team.post(web, "key")[0] == 201


@pytest.mark.slow
@pytest.mark.parametrize("key", ["", "key"])
def test_the_deadline_after_a_long_wait_is_safe_and_usable(
    team: Team, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    web, now_ms = team.serve(), clock.now_ms
    monkeypatch.setattr(service, "now_ms", lambda: now_ms() - 1_000_000)  # as if it had waited for that long
    for _ in range(2 if key else 1):
        sent = time.monotonic() - 1_000
        lease = team.post(web, key)[1]
        deadline = sent + lease["waited"] + lease["expires_in"]
        assert lease["expires_in"] <= lease["ttl"], "programs schedule their renewals by it"
        expires_in = team.operator.describe("x")[0].expires_in
        assert time.monotonic() + 500 < deadline <= time.monotonic() + expires_in


@pytest.mark.slow
def test_renewals_and_releases_need_no_other_request(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    web, other = team.serve(), team.serve()
    url = f"/api/leases/{team.post(web)[1]['token']}"
    team.post(other, path=["y"])
    team.operator.allow_key(team.name, requests=1_000, sessions=2)
    monkeypatch.setattr(tokens, "DETAILS_TIMEOUT_S", 0.05)
    with monkeypatch.context() as exhausted:
        exhausted.setattr(rate_limit.RateLimiter, "take", lambda _, __, request, ___: rate_limit.can_overdraw(request))
        assert call_api(web, "POST", f"{url}/renew")["path"] == ["x"]
        assert call_api(other, "POST", f"{url}/renew")["expires_in"] > 500
        assert call_api(other, "DELETE", url) == {"released": True}


def test_any_instance_says_why_a_lease_has_ended(team: Team) -> None:
    web = team.serve()
    broken, expired = team.post(web)[1]["token"], team.post(web, path=["y"], ttl=0.1)[1]["token"]
    team.operator.break_lease(broken, "it hangs")
    until(lambda: not team.operator.leases(), "both have ended")
    for server in (web, team.serve()):
        errors = [
            call_api(server, "POST", f"/api/leases/{token}/renew", None, 404) for token in (broken, expired, 0xFFFF)
        ]
        assert [(error["code"], error["cause"], error["why"]) for error in errors] == [
            ("not_held", "broken", "it hangs"),
            ("not_held", "expired", "expired"),
            ("not_held", None, None),
        ]


@pytest.mark.slow
def test_a_server_is_not_ready_at_its_quota_or_without_nodes(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    web = team.serve()
    team.post(web)
    team.operator.allow_key(team.name, claims=1)
    assert call_api(web, "GET", "/api/ready", expected_status=503)["code"] == "limit_reached"
    assert web.request("GET", "/readyz")[0] == 200, "its callers must still renew"
    monkeypatch.setattr(readiness, "READY_TIMEOUT_S", 0.05)
    with run_app(DEAD_ENDPOINT) as cut_off:
        assert call_api(cut_off, "GET", "/api/ready", expected_status=504)["code"] == "unavailable"


def test_a_stopping_server_answers_its_waiters(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "IDEMPOTENCY_GRACE_MS", 1)
    with team.operator.lock("x"), ThreadPoolExecutor(2) as pool:
        with run_app(team.cluster.connect_to) as web:
            until(lambda: web.request("GET", "/api/leases")[0] == 200, "the node accepts the key")
            waiters = [pool.submit(team.post, web, key, timeout=60) for key in ("", "key")]
            team.await_claims(3)
        assert [(waiter.result()[0], waiter.result()[1]["code"]) for waiter in waiters] == [(503, "stopping")] * 2
        team.await_claims(1)


@pytest.mark.slow
def test_a_namespace_without_any_right_is_reported_at_startup(team: Team, caplog: pytest.LogCaptureFixture) -> None:
    team.serve()
    with run_app(team.cluster.connect_to.replace("tcp:", "lessor:") + "/typo"):
        until(lambda: "requests in the namespace 'typo' will fail" in caplog.text, "the warning")
    assert "will fail: the key of this client may not see the whole namespace 'typo'" in caplog.text
    assert team.name not in "".join(text for text in caplog.messages if "will fail: the key" in text)


def test_refusals_after_a_revocation_say_what_is_missing(team: Team, capfd: pytest.CaptureFixture[str]) -> None:
    web = team.serve()
    url = f"/api/leases/{team.post(web, path=['secret'])[1]['token']}"
    team.operator.revoke_key(team.name, right="hold", namespace=team.name)
    for method, path in (("POST", f"{url}/renew"), ("DELETE", url)):
        error = call_api(web, method, path, expected_status=403)["error"]
        assert ("`hold`" in error, "lessor keys allow" in error, "secret" in error) == (True, True, False)
    result = run_main(capfd, "watch", "--namespace", team.name, "--endpoints", team.cluster.connect_to)
    assert f"may not see the whole namespace '{team.name}'" in result.err
