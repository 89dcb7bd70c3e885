"""The part of `lessor break` that clears marks: one by its token, or all on or below a name."""

import argparse
from dataclasses import replace
from typing import Final

from ...client.errors import NotHeldError, Unavailable
from ...client.ops.marks import serialize_mark
from ...client.ops.serialization import location_fields
from ...client.sync.inspector import Inspector
from ...client.sync.lease_client import LeaseClient
from ...core.text import format_shell_name
from ...core.wire.commands import ClearMarks
from ...core.wire.results import MarkInfo
from .. import exit_codes
from ..markers import explain_min_hold
from ..names import get_path
from ..output import confirm, pluralize, print_error, print_json, printable
from ..polling import Progress

CONSEQUENCE: Final = "Work that was marked as done can then run again, and a rate limit admits more calls."


def clear_one(client: LeaseClient, mark: MarkInfo, options: argparse.Namespace) -> int:
    """The output is like that for a lease, because scripts clear a job's `min_hold` whichever of the two it is."""
    description = (
        f"mark on {format_shell_name(mark.path)} in namespace {mark.namespace!r} "
        f"({printable(mark.holder)}, token {mark.token})"
    )
    if not confirm("break", f"This clears the {description}.\n{CONSEQUENCE} Clear it?", yes=options.yes):
        return exit_codes.FAILED
    try:
        client.break_lease(mark.token, options.reason)
    except NotHeldError:
        print_error("break", f"the {description} has already ended")
        return exit_codes.FAILED
    if options.json:
        print_json(serialize_mark(mark, Inspector(client).clock_ms) | {"reason": options.reason})
    else:
        print(f"broken: {description}")
    return exit_codes.OK


def clear_all(client: LeaseClient, options: argparse.Namespace) -> int:
    inspector, namespace, path = Inspector(client), client.namespace, get_path(options)
    scope = f"{'on or below' if options.below else 'on'} {format_shell_name(path)} in namespace {namespace!r}"
    try:
        total = inspector.count_marks(namespace, path) if options.below else inspector.marks_on(namespace, path).count
    except Unavailable as error:
        error.indefinite = False  # only reads have been sent so far
        raise
    if hint := explain_min_hold(client, path, options):  # its marker is beside the name, so this would not clear it
        print_error("break", hint)
    if not total:
        print_error("break", f"there are no marks {scope}{'' if options.below else '; --below includes longer paths'}")
        if len(path) == 1 and "/" in path[0]:
            print_error("break", "if the slashes separate the segments of a path, add --path")
        return exit_codes.FAILED
    prompt = f"This clears {pluralize(total, 'mark')} {scope}.\n{CONSEQUENCE} Continue?"
    if not confirm("break", prompt, yes=options.yes):
        return exit_codes.FAILED
    cleared = _clear_in_batches(inspector, ClearMarks(namespace, path, options.below, options.reason), total)
    if options.json:
        print_json({**location_fields(namespace, path), "cleared": cleared, "reason": options.reason})
    else:
        print(f"cleared: {pluralize(cleared, 'mark')} {scope}")
    return exit_codes.OK


def _clear_in_batches(inspector: Inspector, request: ClearMarks, total: int) -> int:
    progress, cleared = Progress("break"), 0
    try:
        while True:
            batch = inspector.clear_marks(request)
            cleared += batch.count
            if not batch.cursor:
                return cleared
            request = replace(request, upto=batch.cursor)
            progress.show(f"{cleared} of {total} marks are cleared")
    except BaseException:
        if cleared:
            print_error("break", f"at least {cleared} of {total} marks were cleared; repeat the command for the rest")
        raise
