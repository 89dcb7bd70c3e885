"""Names are printed as they are spelled, and whatever is printed can be searched for."""

import pytest

from ..support.names import SPELLINGS


@pytest.mark.parametrize(("path", "in_dashboard", "printed"), SPELLINGS)
def test_a_name_is_found_as_it_is_shown(run, client, service, path, in_dashboard, printed):
    with client.lock(path):
        for text in (printed, printed.strip("'"), in_dashboard):  # a shell removes the quotes
            assert f"\n{printed}  " in run("ls", f"--search={text}", "--endpoints", service).out


def test_other_readings_match_no_other_name_or_holder(run, client, service):
    with client.lock("tmpfile", holder="worker"), client.lock(("a\\", "b")):
        for option in ("--search=/tmp", "--held-by=/worker"):
            assert run("ls", option, "--json", "--endpoints", service).json["leases"] == []
        assert run("ls", r"--search=/a\\/b", "--json", "--endpoints", service).json["leases"]


def test_a_command_that_is_given_a_printed_escape_says_how_to_write_the_name(run, client, service):
    with client.lock("10\xa0AM"):
        assert r"write $'10\xc2\xa0AM'" in run("show", r"10\xa0AM", "--endpoints", service).err


def test_a_register_is_found_as_it_is_shown(run, client, service):
    with client.lock("no\xa0break") as lease:
        assert run("register", "put", "no\xa0break", "1", "--token", str(lease.token), "--endpoints", service).code == 0
    assert r"'no\xa0break'" in run("register", "ls", r"--search=no\xa0break", "--endpoints", service).out
