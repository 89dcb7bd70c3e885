"""Texts that one release sends and another recognizes, because the message has no code for them."""

from lessor.core.diagnostics.diagnosis import RECOVERY_HINT
from lessor.core.members.copy_progress import CATCHING_UP


def test_the_words_that_lessor_member_finds_in_the_progress_never_change() -> None:
    assert CATCHING_UP == "catching up"


def test_the_remedy_that_identifies_a_long_outage_never_changes() -> None:
    assert RECOVERY_HINT == (
        "If the majority is lost for good, `lessor backup FILE --from-data DIR` saves the state of a stopped node"
    )
