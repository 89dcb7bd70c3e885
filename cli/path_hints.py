"""Points out a missing `--path`.

Listings print a path as /users/42. Without `--path`, that text is a plain name, which does not conflict with the path.
"""

import argparse
from collections.abc import Iterator
from contextlib import contextmanager

from ..client.errors import Unavailable
from ..client.sync.client import Client
from ..core.errors import LessorError
from .names import parse_path, quote_path
from .options import connect_client, get_command_name
from .output import print_error


def find_path_hints(client: Client, options: argparse.Namespace, *, own_token: int | None = None) -> list[str]:
    """Return a warning for each NAME that spells a path that is in use, ignoring the lease with `own_token`.

    Raises:
        Unavailable: the service did not respond.
    """
    if options.path or options.name is None:
        return []
    hints = []
    for name in options.name if isinstance(options.name, list) else [options.name]:
        if "/" not in name:
            continue
        try:
            path = parse_path(name)
            info = client.about(path)
        except Unavailable as error:
            error.indefinite = False  # it was only a read
            raise
        except LessorError:
            continue  # not a valid path, or not one that this client may see
        if info.created or info.pins or info.version or any(view.token != own_token for view in info.leases):
            target = f"the path {quote_path(path)}" if path else quote_path(path)
            hints.append(f"{name!r} is treated as a plain name; pass --path if you mean {target}, which is in use")
    return hints


def print_path_hints(client: Client, options: argparse.Namespace) -> None:
    for hint in find_path_hints(client, options):
        print_error(get_command_name(options), hint)


@contextmanager
def connect_for_name(options: argparse.Namespace) -> Iterator[Client]:
    """Connect a command that takes a NAME, and warn if `--path` seems to be missing."""
    with connect_client(options) as client:
        print_path_hints(client, options)
        yield client
