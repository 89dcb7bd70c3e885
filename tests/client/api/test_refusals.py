"""Each rejection by the service maps to its own error, which states that nothing changed (P9)."""

import pytest

import lessor
from lessor.client import errors as refusals
from lessor.client.errors import BadRequest, LessorError, Refused, ServiceBusy, Unavailable, expect, failure_to_error
from lessor.core.wire.results import (
    FAILURE_MESSAGES,
    STALE_NUMBER,
    TOO_MANY,
    Failed,
    NotHeld,
    Released,
    VersionMismatch,
)

BUSY = {TOO_MANY, STALE_NUMBER}


@pytest.mark.parametrize("code", [code for code in FAILURE_MESSAGES if code not in BUSY])
def test_every_failure_code_has_a_definite_error(code: str) -> None:
    error = failure_to_error(Failed(code, "the detail"))
    assert isinstance(error, Refused | BadRequest)
    assert not error.indefinite
    assert str(error).partition("; ")[0] == "the detail"  # a remedy may follow


@pytest.mark.parametrize("code", [*sorted(BUSY), "one that is not known yet"])
def test_limits_and_unknown_codes_mean_service_busy(code: str) -> None:
    assert type(failure_to_error(Failed(code, ""))) is ServiceBusy


@pytest.mark.parametrize("code", FAILURE_MESSAGES)
def test_a_refusal_after_an_unanswered_request_is_indefinite(code: str) -> None:  # P9
    error = failure_to_error(Failed(code, "the detail"), outcome_unknown=True)
    assert isinstance(error, Unavailable)
    assert error.indefinite


def test_refusals_are_raised_and_other_results_returned() -> None:
    assert expect(Released(), Released) == Released()
    with pytest.raises(refusals.NotHeldError):
        expect(NotHeld(), Released)
    with pytest.raises(refusals.VersionConflict) as caught:
        expect(VersionMismatch(7), Released)
    assert caught.value.version == 7
    with pytest.raises(refusals.VersionConflict, match="register not found"):
        expect(VersionMismatch(0), Released)


def test_every_refusal_is_exported() -> None:
    errors = {name for name, found in vars(refusals).items() if isinstance(found, type) and issubclass(found, Refused)}
    assert errors <= set(lessor.__all__)
    assert all(issubclass(getattr(lessor, name), LessorError) for name in errors)


def test_a_result_of_the_wrong_type_is_an_indefinite_error() -> None:
    with pytest.raises(Unavailable, match="unexpected response") as caught:
        expect(Released(), VersionMismatch)
    assert caught.value.indefinite


def test_a_scope_that_does_not_apply_to_a_key_is_not_ignored(client: lessor.Client) -> None:
    with pytest.warns(RuntimeWarning, match="operate right is cluster-wide"):
        client.allow_key("ann", "ab" * 32, right="operate", namespace="reports")
    with pytest.raises(lessor.BadRequest, match="scope of a right"):
        client.revoke_key("ann", namespace="reports")
    assert client.revoke_key("ann")
