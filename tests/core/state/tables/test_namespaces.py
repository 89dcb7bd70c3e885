"""Creating, altering, describing and dropping namespaces. An implicit namespace exists only while it is in use."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.wire.commands import (
    FOREVER,
    KEEP,
    AlterNamespace,
    Claim,
    CreateNamespace,
    CreateSemaphore,
    DescribeNamespace,
    DropNamespace,
    ListRecords,
    NamespaceConfig,
    OpenSession,
    Pin,
    PutRegister,
    Renew,
)
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import ClaimPhase, ClaimStatus, Done, Failed, NamespaceInfo, RecordPage

from ....support.leases import StateDriver, check_consistent, claim


class Service(StateDriver):
    """A state driven by an operator's session."""

    def __init__(self, **config: int) -> None:
        super().__init__()
        self.anna = self.session(timeout_ms=600_000)
        if config:
            assert self.do(CreateNamespace("n", NamespaceConfig(**config))) == Done(changed=True)

    def do(self, operation: Any, *, strict: bool = False) -> Any:
        self.last_number += 1
        command = self.command(self.anna, operation)
        command = type(command)(command.tag, command.session, command.number, 0, operation, strict)
        response = self.batch(command)[0]
        check_consistent(self.state)
        return response

    def acquire(self, name: str, ttl_ms: int = 0) -> Any:
        return self.do(claim(name, ttl_ms=ttl_ms, namespace="n"))

    def info(self, name: str = "n") -> Any:
        return self.execute(0, DescribeNamespace(name))


def error_code(response: Any) -> str:
    assert isinstance(response, Failed)
    return response.code


def test_a_namespace_is_created_once() -> None:
    service = Service(lock_delay_ms=100)
    assert error_code(service.do(CreateNamespace("n", NamespaceConfig()))) == "namespace_exists"
    assert service.info().config.lock_delay_ms == 100


def test_an_implicit_namespace_exists_only_while_it_is_in_use() -> None:  # P10
    service = Service()
    assert service.info() == NamespaceInfo(0, "n", created=False, config=NamespaceConfig(), claims=0, sessions=0)
    token = service.acquire("x").token
    assert service.info().claims == 1
    service.release(service.anna, token)
    assert service.info().claims == 0
    assert not service.state.claims.queues


@pytest.mark.parametrize(
    "operation",
    [
        claim("x", namespace="n"),
        CreateSemaphore("n", ("s",), 1, b""),
    ],
)
def test_a_strict_service_refuses_claims_in_a_namespace_that_was_not_created(operation: Any) -> None:
    service = Service()
    assert error_code(service.do(operation, strict=True)) == "no_such_namespace"
    assert not service.state.claims.queues
    service.do(CreateNamespace("n", NamespaceConfig()))
    assert not isinstance(service.do(operation, strict=True), Failed)


def test_a_strict_service_refuses_sessions_in_a_namespace_that_was_not_created() -> None:
    service = Service()
    assert error_code(service.do(OpenSession(b"z" * 16, 1000, "", "n"), strict=True)) == "no_such_namespace"


def test_in_a_strict_service_the_first_namespace_can_be_created_by_a_session_in_the_default_one() -> None:
    service = Service()
    assert not isinstance(service.do(OpenSession(b"z" * 16, 1000, "", "default"), strict=True), Failed)
    assert error_code(service.do(claim("x", namespace="default"), strict=True)) == "no_such_namespace"


def test_a_claim_without_a_ttl_gets_the_default_ttl() -> None:
    service = Service(default_ttl_ms=700)
    assert service.acquire("x").expires_at_ms == 700
    assert service.acquire("y", ttl_ms=900).expires_at_ms == 900
    service.advance(700)
    assert service.state.held == 1


def test_no_ttl_is_longer_than_the_maximum() -> None:
    service = Service(ttl_max_ms=1000)
    refused = service.acquire("x", ttl_ms=1001)
    assert (error_code(refused), "up to 1 s, not 1.001 s" in format_reason(refused)) == ("ttl_too_long", True)
    token = service.acquire("x", ttl_ms=1000).token
    assert error_code(service.do(Renew(token, 1001))) == "ttl_too_long"
    assert service.do(Renew(token, 1000)).expires_at_ms == 1000


def test_the_limit_on_claims_of_a_namespace_is_enforced() -> None:  # P10
    service = Service(claims_max=2)
    held = service.acquire("x").token
    service.do(claim("x", wait_ms=FOREVER, namespace="n"))
    refused = service.acquire("y")
    assert (error_code(refused), "2 claims in namespace 'n'" in format_reason(refused)) == ("too_many", True)
    assert isinstance(service.do(claim("y", namespace="other")), ClaimStatus), "others are free to claim"
    service.release(service.anna, held)
    assert service.acquire("y").phase == ClaimPhase.HELD


def test_a_change_of_config_keeps_other_settings_and_existing_leases() -> None:  # P4
    service = Service(default_ttl_ms=1000, lock_delay_ms=300)
    service.acquire("x")
    keep = NamespaceConfig(KEEP, KEEP, KEEP, KEEP, KEEP)
    assert service.do(AlterNamespace("n", keep)) == Done(changed=False)
    change = NamespaceConfig(default_ttl_ms=100, ttl_max_ms=500, session_grace_ms=KEEP, lock_delay_ms=KEEP)
    assert service.do(AlterNamespace("n", change)) == Done(changed=True)
    assert service.info().config == NamespaceConfig(100, 500, 0, 300, 0)
    service.advance(999)
    assert service.state.held == 1, "it was granted for a second"


def test_contradictory_settings_change_nothing() -> None:
    service = Service(default_ttl_ms=1000)
    change = NamespaceConfig(KEEP, 500, KEEP, KEEP, KEEP)
    assert error_code(service.do(AlterNamespace("n", change))) == "bad_config"
    assert service.info().config == NamespaceConfig(default_ttl_ms=1000)


def test_only_a_created_namespace_can_be_altered() -> None:
    service = Service()
    service.acquire("x")
    assert error_code(service.do(AlterNamespace("n", NamespaceConfig()))) == "no_such_namespace"
    assert service.state.held == 1


USES: list[Any] = [
    claim("x", namespace="n"),
    CreateSemaphore("n", ("s",), 1, b""),
    Pin("n", ("x",), "e"),
    OpenSession(b"z" * 16, 60_000, "", "n"),
]


@pytest.mark.parametrize("use", USES, ids=lambda use: type(use).__name__)
def test_a_namespace_in_use_can_be_dropped_only_with_force(use: Any) -> None:
    service = Service(lock_delay_ms=0, claims_max=5)
    assert not isinstance(service.do(use), Failed)
    assert error_code(service.do(DropNamespace("n", force=False))) == "namespace_in_use"
    assert service.do(DropNamespace("n", force=True)) == Done(changed=True)
    assert not service.info().created
    assert service.info().claims == 0
    assert not service.state.claims.queues


def test_dropping_a_namespace_notifies_its_claims_and_grants_none() -> None:
    service = Service(claims_max=50)
    ben = service.session(timeout_ms=600_000)
    held = service.acquire("x")
    service.do(PutRegister("n", ("x",), held.token, 0, b"r"))
    request = Claim("n", (Resource(("x",)), Resource(("y",))), "ben", b"", 0, FOREVER, detached=False)
    service.execute(ben, request)
    service.pop_event_kinds()
    service.pop_notices(service.anna)
    service.do(DropNamespace("n", force=True))
    assert service.pop_event_kinds() == ["cancelled", "broken", "namespace_dropped"]
    for session in (service.anna, ben):
        [notice] = service.pop_notices(session)
        assert (notice.phase, format_reason(notice)) == (ClaimPhase.GONE, "its namespace was dropped")
    assert len(service.state.registers.table) == 0


def test_dropping_a_namespace_keeps_claims_of_other_namespaces() -> None:
    service = Service(claims_max=5)
    service.claim(service.anna, "x")
    service.acquire("x")
    service.do(DropNamespace("n", force=True))
    assert service.state.held == 1


def test_the_limit_on_namespaces_is_enforced(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "NAMESPACES_MAX", 1)
    service = Service(claims_max=5)
    assert error_code(service.do(CreateNamespace("m", NamespaceConfig()))) == "too_many"


def test_a_listing_shows_created_and_used_namespaces() -> None:
    service = Service(claims_max=5)
    service.claim(service.anna, "x", namespace="used")
    page = service.execute(0, ListRecords("namespaces", "", 0, 10))
    assert isinstance(page, RecordPage)
    assert [(info.name, info.created) for info in page.records] == [  # type: ignore[union-attr]
        ("n", True),
        ("default", False),
        ("used", False),
    ]
    names, after = [], 0
    while True:
        page = service.execute(0, ListRecords("namespaces", "", after, 1))
        assert isinstance(page, RecordPage)
        names += [info.name for info in page.records]  # type: ignore[union-attr]
        after = page.cursor
        if not after:
            break
    assert names == ["n", "default", "used"], "page by page, too"
