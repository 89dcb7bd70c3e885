"""Names are printed as they are spelled, and whatever is printed can be searched for."""

import pytest

from ..support.names import SPELLINGS


@pytest.mark.parametrize(("path", "in_dashboard", "printed"), SPELLINGS)
def test_a_name_is_found_as_it_is_shown(run, client, service, path, in_dashboard, printed):
    with client.lock(path):
        for text in (printed, printed.strip("'"), in_dashboard):  # a shell removes the quotes
            assert f"  {printed}  " in run("ls", f"--search={text}", "--endpoints", service).out
