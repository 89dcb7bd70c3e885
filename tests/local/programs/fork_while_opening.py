"""Forks just after a session file has been opened, as another thread may. Prints whose files can be found dead."""

import os
import sys
from pathlib import Path

from lessor.platforms import native
from lessor.transport.local import session_files

open_fd, (until_exit, exiting) = native.open_fd, os.pipe()


def open_and_fork(*arguments):
    native.open_fd = open_fd
    fd = open_fd(*arguments)
    if not os.fork():
        session_files.close_inherited_files()
        os.close(exiting)
        os.read(until_exit, 1)
        os._exit(0)
    return fd


native.open_fd = open_and_fork
session_files.create_local_file(Path(sys.argv[1]), (1, 2, 3)).close()
print(session_files.find_dead(Path(sys.argv[1])))
