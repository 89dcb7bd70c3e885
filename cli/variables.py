"""Warns about environment variables that have no effect."""

import logging
import os
from typing import Final

from ..client.shared.settings import take_variable_warnings

THOROUGH_COMMANDS: Final = ("serve", "doctor", "config show")
"""They report every unknown name. Other commands run beside applications, which may have their own variables."""


def report_variables(command: str, log_format: object) -> None:
    is_thorough = command in THOROUGH_COMMANDS
    warnings = take_variable_warnings(only_misspelled=not is_thorough)
    if is_thorough and os.environ.get("LESSOR_JOIN") == "":
        warnings.append(
            "ignoring LESSOR_JOIN, which is empty; set it to true to keep an empty node from creating a cluster"
        )
    for text in warnings:
        from .log import CommandLog  # imported lazily to keep startup fast

        CommandLog(command, "json" if log_format == "json" else "text").report(text, logging.WARNING)
