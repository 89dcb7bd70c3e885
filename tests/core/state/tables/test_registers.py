"""Fenced registers: only the holder of a covering grant can write, and never with a stale token (P5)."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.wire.commands import ANY_VERSION, Claim, EraseRegister, GetRegister, PutRegister
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import Done, Failed, NotHeld, Register, VersionMismatch

from ....support.leases import StateDriver, check_consistent

X = ("default", ("x",))


class Service(StateDriver):
    """A state with one session that writes registers."""

    def __init__(self) -> None:
        super().__init__()
        self.anna = self.session(timeout_ms=600_000)

    def put(self, token: int, version: int = ANY_VERSION, data: bytes = b"r", path: tuple[str, ...] = ("x",)) -> Any:
        response = self.execute(self.anna, PutRegister("default", path, token, version, data))
        check_consistent(self.state)
        return response

    def get(self) -> Any:
        return self.execute(self.anna, GetRegister(*X))


def test_a_holder_writes_and_anyone_can_read() -> None:
    service = Service()
    token = service.claim(service.anna, "x", ttl_ms=1000).token
    assert service.get() == Register(0, 0, b"")
    first = service.put(token, 0, b"one").version
    second = service.put(token, first, b"two").version
    assert 0 < first < second == service.state.revision, "a version is the revision of the write"
    assert service.execute(0, GetRegister(*X)) == Register(second, token, b"two")


def test_a_write_with_the_wrong_version_changes_nothing_and_returns_the_current_one() -> None:
    service = Service()
    token = service.claim(service.anna, "x").token
    one = service.put(token, 0).version
    for version in (0, one - 1, one + 1):
        assert service.put(token, version, b"late") == VersionMismatch(one)
    assert service.get().data == b"r"


def test_a_stale_token_cannot_write() -> None:  # P5
    service = Service()
    old = service.claim(service.anna, "x", ttl_ms=1000).token
    mine = service.put(old, data=b"mine").version
    service.advance(1000)
    assert service.put(old, data=b"late") == NotHeld()
    new = service.claim(service.anna, "x").token
    assert service.put(old, data=b"late") == NotHeld()
    assert service.put(new, mine, b"next").token == new, "it survives a change of holder"
    assert service.get().data == b"next"


@pytest.mark.parametrize(
    ("resource", "path", "covered"),
    [
        (Resource(("x",)), ("x", "below"), True),
        (Resource(()), ("x",), True),
        (Resource(("x", "below")), ("x",), False),
        (Resource(("y",)), ("x",), False),
        (Resource(("x",), Mode.READ), ("x",), False),
        (Resource(("x",), Mode.COUNT, 3, 3), ("x",), False),
    ],
)
def test_only_a_write_claim_covers_its_path_and_everything_below(
    resource: Resource,
    path: tuple[str, ...],
    covered: bool,  # noqa: FBT001
) -> None:
    service = Service()
    held: Any = service.execute(service.anna, Claim("default", (resource,), "h", b"", 0, 0, detached=False))
    response = service.put(held.token, path=path)
    assert isinstance(response, Register) if covered else response.code == "not_covered"


def test_a_token_of_another_namespace_covers_nothing_here() -> None:
    service = Service()
    token = service.claim(service.anna, "x", namespace="other").token
    assert service.put(token).code == "not_covered"


def test_a_register_stays_until_it_is_erased() -> None:  # P10
    service = Service()
    token = service.claim(service.anna, "x").token
    one = service.put(token, 0).version
    assert service.execute(service.anna, EraseRegister(*X, token, one + 1)) == VersionMismatch(one)
    assert service.execute(service.anna, EraseRegister(*X, token, one)) == Done(changed=True)
    assert service.execute(service.anna, EraseRegister(*X, token, ANY_VERSION)) == Done(changed=False)
    assert service.get() == Register(0, 0, b"")
    assert len(service.state.registers.table) == 0


@pytest.mark.slow
def test_versions_are_never_reused_so_a_late_write_cannot_damage_a_later_register() -> None:  # P10
    """A version read before the register was erased and written again must not match the new register."""
    service = Service()
    token = service.claim(service.anna, "x").token
    seen: list[int] = []
    for _ in range(5):
        seen.append(service.put(token, 0, b"a life").version)
        seen.append(service.put(token, seen[-1], b"a change").version)
        for version in seen[:-1]:
            assert service.put(token, version, b"late") == VersionMismatch(seen[-1])
        service.execute(service.anna, EraseRegister(*X, token, ANY_VERSION))
        for version in seen:
            assert service.put(token, version, b"late") == VersionMismatch(0)
    assert seen == sorted(set(seen))
    assert not service.state.registers.table.records(), "no record of them is left"


def test_the_limit_on_registers_is_enforced(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "REGISTERS_MAX", 1)
    service = Service()
    token = service.execute(service.anna, Claim("default", (Resource(()),), "h", b"", 0, 0, detached=False))
    assert isinstance(service.put(token.token), Register)  # type: ignore[union-attr]
    refused = service.put(token.token, path=("y",))  # type: ignore[union-attr]
    assert isinstance(refused, Failed)
    assert (refused.code, "1 registers" in format_reason(refused)) == ("too_many", True)
    assert isinstance(service.put(token.token, data=b"again"), Register), "those there may be written"  # type: ignore[union-attr]
