"""Only evidence of a revert leads to its remedy, because a restore ends every lease."""

import re

import pytest

from lessor.client.sansio.cluster import ResponseOrigin, explain_replacement
from lessor.core.text import REVERTED_HELP
from lessor.fencing import PoisonedFence, StaleToken, TokenNotHeld

from ..cli.parsers import PARSERS


def test_the_messages_point_to_a_help_that_has_the_remedy():
    _, title, place = REVERTED_HELP.split('"')
    assert place == " in `lessor restore --help`"
    (remedy,) = [paragraph for paragraph in PARSERS["restore"].notes.split("\n\n") if paragraph.startswith(title)]
    assert "--from-data" in remedy
    assert "Do not lower the fences" in remedy


@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize("origin", [ResponseOrigin.RESTORED, ResponseOrigin.REPLACED])
def test_a_client_points_to_the_remedy_only_if_its_own_cluster_went_back(origin, is_local):
    warning = explain_replacement(origin, "here", is_local=is_local)
    assert (REVERTED_HELP in warning) == (origin is ResponseOrigin.RESTORED)


def test_a_guard_points_to_the_remedy_only_if_the_lease_is_held():
    assert REVERTED_HELP in str(PoisonedFence("job", 6, 7))
    for error in (StaleToken("job", 6, 7), TokenNotHeld("job", 6, 7, "is no longer held")):
        assert not re.search("restor|revert|snapshot|backup|troubleshooting", str(error))
