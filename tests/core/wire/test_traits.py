"""Every command declares its traits, and the gateway and the state machine agree with them."""

from collections.abc import Iterator
from dataclasses import MISSING, fields, is_dataclass, replace
from random import Random
from typing import Any, get_args

import pytest

from lessor.core.state.machine import StateMachine
from lessor.core.wire import commands as c
from lessor.core.wire import versions
from lessor.core.wire.codec import to_list
from lessor.core.wire.messages import Leadership
from lessor.core.wire.traits import TRAITS, Kind

from ...support.operations import ALL_OPERATIONS
from ...support.wire_values import random_instance
from ..support.gateways import OWN_BALLOT, GatewayHarness, request

FORMATS = {
    1: {40: 4, 41: 0, 42: 1, 43: 4, 44: 9, 45: 1, 46: 2, 47: 1, 48: 2, 49: 3, 50: 7, 51: 6, 52: 1, 53: 6, 54: 2,
        55: 1, 56: 4, 57: 3, 58: 3, 59: 3, 150: 3, 151: 5, 152: 2, 153: 2, 154: 2, 155: 5, 156: 4, 157: 3, 158: 1,
        159: 2, 160: 3, 161: 2, 162: 1, 163: 2, 164: 1, 165: 4, 166: 5, 167: 1},
    2: {170: 3},
    3: {50: 10, 190: 3, 192: 4, 193: 3, 194: 2, 197: 3},
    4: {192: 5, 200: 5, 230: 3, 231: 13, 232: 1, 233: 4, 234: 3, 235: 2},
    5: {44: 10, 46: 4, 47: 3, 210: 5, 215: 4},
    6: {53: 8, 155: 7, 156: 6, 218: 1},
    7: {219: 2},
    8: {221: 2, 222: 3, 231: 14},
    9: {44: 13, 45: 2, 47: 5, 224: 5, 225: 5},
    10: {176: 5, 177: 4, 202: 6, 203: 6, 204: 4, 212: 11},
    11: {248: 1, 249: 1},
    12: {219: 4, 251: 4, 252: 3, 254: 1},
    13: {179: 3, 183: 1},
}  # fmt: skip
"""The codes that each state version added or extended, with their field counts. A released version never changes."""

EACH_VERSION = pytest.mark.parametrize("version", range(versions.FIRST, versions.LATEST + 1))


def variants() -> Iterator[Any]:
    """Yield every operation, then with each field that has a default in use, both alone and in a transaction."""
    rng = Random(1)
    parts = [check for one in ALL_OPERATIONS for check in getattr(one, "checks", ())]
    operation: Any
    for operation in (*ALL_OPERATIONS, *parts):
        changed = [
            replace(operation, **{field.name: value})
            for field in fields(operation)
            if field.default is not MISSING
            for value in (
                (1, 1_000)
                if type(field.default) is int
                else [getattr(random_instance(rng, type(operation)), field.name) for _ in range(8)]
            )
        ]
        for variant in (operation, *changed):
            yield c.Transact((variant,), ()) if isinstance(variant, c.Check) else variant
            if isinstance(variant, c.Step):
                yield c.Transact((), (variant,))


def can_decode(version: int, value: Any) -> bool:
    if not is_dataclass(value):
        return not isinstance(value, tuple) or all(can_decode(version, item) for item in value)
    code, *items = to_list(value)
    known = max(FORMATS[earlier].get(code, -1) for earlier in range(versions.FIRST, version + 1))
    parts = [getattr(value, field.name) for field in fields(value)[: len(items)]]
    return len(items) <= known and can_decode(version, tuple(parts))


def test_every_operation_has_traits_and_an_example() -> None:
    assert set(TRAITS) == set(get_args(c.Operation)) == {c.KeepAlive, *map(type, ALL_OPERATIONS)}


def test_exactly_the_writes_have_handlers() -> None:
    assert set(StateMachine()._handlers) == {kind for kind, traits in TRAITS.items() if traits.kind is Kind.WRITE}


def test_a_write_that_carries_data_grows_and_has_a_size_estimate() -> None:  # P10
    for operation in ALL_OPERATIONS:
        traits = TRAITS[type(operation)]
        assert traits.grows or not hasattr(operation, "data"), operation
        assert StateMachine()._space._estimate_growth(operation) == 0 or traits.grows, operation


def test_a_write_that_refers_to_a_lease_acts_for_its_holder() -> None:  # P3
    on_leases = {
        kind
        for kind, traits in TRAITS.items()
        if traits.kind is Kind.WRITE and {"token", "tokens", "claim"} & {field.name for field in fields(kind)}
    }
    exempt = {c.Break, c.Unblock, c.Adopt, c.Cancel}  # meant for others' leases, or only for the lease's session
    exempt.add(c.AdjustPermit)  # its token can only be that of a permit
    exempt.add(c.ClaimWithKey)  # its claim is a request, not a number
    for_holders = {kind for kind, traits in TRAITS.items() if traits.holder}
    assert on_leases - exempt == for_holders == {c.RenewMany, *get_args(c.HolderOperation)}


@pytest.mark.slow
@EACH_VERSION
def test_the_gateway_admits_only_what_that_version_can_decode(version: int) -> None:  # P1
    admitted = set()
    for operation in variants():
        harness = GatewayHarness(version)
        harness.step(Leadership("leader", OWN_BALLOT, 2))
        harness.send_requests(request(1, operation=operation))
        for _, command in harness.submitted:
            assert can_decode(version, command), command
            admitted.add(type(operation))
    known = {kind for kind, traits in TRAITS.items() if traits.since <= version} - {c.KeepAlive}
    assert admitted == (known if version >= versions.BASELINE else set())
