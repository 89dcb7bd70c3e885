"""The rule of all guards, and the gate in memory: no token is accepted after a newer one. P5 makes that possible."""

import pickle
import random
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from lessor.core.errors import BadRequest
from lessor.fencing import GuardBusy, StaleToken, TokenGate, resource_of
from lessor.fencing.gate import NAME_BYTES_MAX, TOKEN_MAX


def test_an_older_token_is_refused() -> None:
    """P5: the later grant has the larger token."""
    gate = TokenGate()
    gate.admit("job", 7)
    with pytest.raises(StaleToken, match=r"6 .*'job'.* 7") as raised:
        gate.admit("job", 6)
    assert (raised.value.name, raised.value.token, raised.value.newest) == ("job", 6, 7)
    assert not raised.value.indefinite  # P9: definitely nothing was written
    assert gate.newest("job") == 7


def test_an_equal_token_is_accepted_again() -> None:
    gate = TokenGate()
    for token in (3, 3, 3, 4, 4):
        gate.admit("job", token)
    assert gate.newest("job") == 4


def test_each_name_has_its_own_newest_token() -> None:
    gate = TokenGate()
    gate.admit("a", 9)
    gate.admit("b", 2)
    assert (gate.newest("a"), gate.newest("b"), gate.newest("c")) == (9, 2, 0)


def test_a_full_gate_refuses_new_names_and_keeps_old_ones() -> None:
    """P10: its memory is bounded. A forgotten name would let old tokens pass."""
    gate = TokenGate(names_max=2)
    gate.admit("a", 1)
    gate.admit("b", 2)
    with pytest.raises(GuardBusy):
        gate.admit("c", 3)
    gate.admit("a", 4)
    with pytest.raises(StaleToken):
        gate.admit("a", 3)


@pytest.mark.parametrize("token", [0, -1, TOKEN_MAX + 1, True, 1.0, "7", None])
def test_invalid_tokens_are_refused(token: Any) -> None:
    with pytest.raises(BadRequest):
        TokenGate().admit("job", token)


@pytest.mark.parametrize("name", ["", "x" * (NAME_BYTES_MAX + 1), b"job", None])
def test_invalid_names_are_refused(name: Any) -> None:
    with pytest.raises(BadRequest):
        TokenGate().admit(name, 1)


def test_stale_token_errors_can_be_pickled() -> None:
    error = pickle.loads(pickle.dumps(StaleToken("job", 6, 7)))
    assert (error.name, error.token, error.newest) == ("job", 6, 7)
    assert str(error) == str(StaleToken("job", 6, 7))


def test_different_names_have_different_resources() -> None:
    """Only a path and the plain name that is written the same share one."""
    leases = [("a", "b/c"), ("a/b", "c"), ("a%2Fb", "c"), ("a", "b%2Fc")]
    names = {resource_of(SimpleNamespace(namespace=namespace, name=name, token=1)) for namespace, name in leases}
    assert len(names) == len(leases)


@pytest.mark.slow
def test_check_and_store_are_one_step() -> None:
    """While an older token is between its check and its entry, a newer one must wait."""
    gate = TokenGate()
    newer = threading.Thread(target=gate.admit, args=("job", 8))

    class Name(str):
        """A name that is hashed once for the check and again for the entry."""

        __slots__ = ()
        hashed = 0

        def __hash__(self) -> int:
            Name.hashed += 1
            if Name.hashed == 2:
                newer.start()
                newer.join(0.2)  # because of the lock, it cannot end before this call does
            return hash(str(self))

    gate.admit(Name("job"), 7)
    newer.join()
    assert Name.hashed >= 2
    assert gate.newest("job") == 8


def test_many_threads_end_with_the_highest_token(rng: random.Random) -> None:
    """The newest token never decreases, whatever the order of the threads."""
    gate = TokenGate()
    tokens = [rng.randint(1, 1_000_000) for _ in range(4_000)]
    regressions: list[tuple[int, int]] = []

    def admit(batch: list[int]) -> None:
        for token in batch:
            try:
                gate.admit("job", token)
            except StaleToken as error:
                if error.newest <= token:
                    regressions.append((token, error.newest))
            else:
                if (newest := gate.newest("job")) < token:
                    regressions.append((token, newest))

    threads = [threading.Thread(target=admit, args=(tokens[start::8],)) for start in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert regressions == []
    assert gate.newest("job") == max(tokens)
