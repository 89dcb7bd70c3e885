"""Mutants that raise fencing tokens to the wall clock too seldom, too often or too far."""

from collections.abc import Iterator
from typing import Any, Final
from unittest import mock

from lessor.core import limits
from lessor.core.state.context import Context
from lessor.core.state.machine import StateMachine
from lessor.core.wire.codec import INT_MAX

from .. import replacement
from ..checkers.p5_clock_tokens import RaisedTokens
from ..checkers.p5_fencing import Fencing
from ..checkers.p5_monotonic_tokens import MonotonicTokens
from .registry import _mutant, _replacing

SINGLE: Final = {"nodes": 1, "clock_tokens": 1}
RESTARTS: Final = SINGLE | {"kill": 8, "fault_every_ms": 250, "duration_ms": 4000}


@_mutant(
    "a single server that is reverted to a snapshot reissues its tokens",
    MonotonicTokens,
    20,
    changes=SINGLE | {"replaced": replacement.OLD_COPIES},
    also=(Fencing,),
)
def _reverted_server_reissues() -> Iterator[None]:
    with mock.patch.object(StateMachine, "_suspect_rollback", return_value=None):
        yield


@_mutant(
    "a restored cluster stays below the tokens of a server that ran on",
    MonotonicTokens,
    40,
    changes=SINGLE | {"replaced": replacement.RESTORED},
    also=(Fencing,),
)
def _restored_cluster_overtaken() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def build(*arguments: Any) -> Any:
            state = original(*arguments)
            state.header.tokens_may_lag = False
            return state

        return build

    # The restored cluster has one member, too, which would be another reason to raise its tokens.
    def wrap_suspect(original: Any) -> Any:
        return lambda self: None if self.header.cluster == replacement.RESTORED_ID else original(self)

    with (
        _replacing(replacement, "build_initial_state", wrap),
        _replacing(StateMachine, "_suspect_rollback", wrap_suspect),
    ):
        yield


@_mutant("tokens follow a clock that has gone back", MonotonicTokens, 40, changes=RESTARTS, also=(Fencing,))
def _tokens_lowered() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def next_token(self: Context) -> Any:
            if self.header.tokens_may_lag:
                self.header.last_token = min(self.header.last_token, self.wall_ms * limits.RESTORE_COUNTER_PER_MS)
            return original(self)

        return next_token

    with _replacing(Context, "next_token", wrap):
        yield


@_mutant("every token is raised to the clock", RaisedTokens, 20, changes={"clock_tokens": 1})
def _every_token_raised() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def next_token(self: Context) -> Any:
            self.header.tokens_may_lag = True
            return original(self)

        return next_token

    with _replacing(Context, "next_token", wrap):
        yield


@_mutant("small tokens are raised to the clock", RaisedTokens, 20, changes=SINGLE | {"clock_tokens": 0})
def _small_tokens_raised() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def next_token(self: Context) -> Any:
            with mock.patch.object(limits, "RESTORE_COUNTER_GAP", 0):
                return original(self)

        return next_token

    with _replacing(Context, "next_token", wrap):
        yield


@_mutant("tokens are raised beyond what JavaScript can read", RaisedTokens, 60, changes=RESTARTS)
def _tokens_raised_too_far() -> Iterator[None]:
    with mock.patch.object(limits, "CLOCK_TOKEN_MAX", INT_MAX):
        yield
