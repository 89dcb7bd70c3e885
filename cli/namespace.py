"""Refuses the settings that would put a command's locks in the wrong namespace."""

import argparse

from ..client.shared.settings.location import read_namespace_variable
from ..core.endpoints import check_url_is_complete
from ..core.errors import BadRequest
from ..transport.local.endpoint import find_directory
from .options import EndpointList
from .parser import Parser


def check_namespace(parser: Parser, options: argparse.Namespace) -> None:
    """Exit with a usage error if an env file has garbled the namespace, or if it was cut off its URL."""
    if not hasattr(options, "namespace") or "namespace" in options.on_command_line:
        return
    endpoints = getattr(options, "endpoints", None)
    try:
        if parser.list_settings("--namespace"):
            read_namespace_variable()
        elif isinstance(endpoints, EndpointList) and not endpoints.namespace and not find_directory(endpoints):
            for url in (endpoints.text, *[setting.text for setting in parser.list_settings("--endpoints")]):
                check_url_is_complete(url)
    except BadRequest as error:
        parser.error(str(error))
