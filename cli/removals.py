"""The outcome of a command that removes something by name."""

import argparse
from typing import Any

from . import exit_codes
from .options import get_command_name
from .output import print_error, print_json


def report_removal(options: argparse.Namespace, fields: dict[str, Any], success: str, problem: str) -> int:
    """Print the outcome and return the exit code. `problem` says what was not found, or is empty.

    Finding nothing is a failure: after a typo, the thing that the user meant is still there. A lost response cannot
    cause that, because the service responds to a retry with the result of the first attempt.
    """
    if options.json:
        print_json(fields)
    elif not problem:
        print(success)
    if problem:
        print_error(get_command_name(options), problem)
    return exit_codes.FAILED if problem else exit_codes.OK
