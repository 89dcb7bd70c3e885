"""While root acts as another user, storage errors judge the permissions of that user."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import tempfile
from pathlib import Path
from lessor.platforms.users import acting_as
from lessor.storage.failures import _is_accessible, translate_os_error

with tempfile.TemporaryDirectory() as directory:
    Path(directory).chmod(0o755)
    (file := Path(directory, "node.db")).touch(0o600)
    with acting_as(10001, 10002):
        print(_is_accessible(file))
        try:
            file.read_bytes()
        except OSError as error:
            print(translate_os_error(error, file.parent))
"""


@pytest.mark.deep
@pytest.mark.root
@pytest.mark.skipif(sys.platform == "win32" or os.geteuid() != 0, reason="needs root")
def test_a_file_of_root_is_not_accessible_to_the_user_that_root_acts_as():
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    assert output.startswith("False\n")
    assert "for user ID 10001 (root acts as the directory's owner)" in output
