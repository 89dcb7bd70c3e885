"""The label that a client appends to its session's description to say who and where it is.

The label is stored as a part of the description. `Search` returns it, and `ListRecords` omits it.
"""

import re
from typing import NamedTuple

from .. import limits


class SessionLabel(NamedTuple):
    """The parts of a description. `holder` and `host` are empty if the client did not send them."""

    description: str
    holder: str
    host: str


def add_label(description: str, holder: str, host: str) -> str:
    """Append the label to a description, unless the result would be too long.

    >>> add_label("nightly report", "cron", "web-1")
    'nightly report [holder=cron host=web-1]'
    """
    if split_label(description).host:  # the program has supplied its own label
        return description
    holder = holder.replace("[holder=", "[holder_")  # or `split_label` would take it for the start of the label
    host = re.sub(r"[^\w.-]", "_", host, flags=re.ASCII)
    labelled = f"{description}{' ' if description else ''}[holder={holder} host={host}]"
    return labelled if len(labelled.encode()) <= limits.DESCRIPTION_BYTES_MAX else description


def split_label(text: str) -> SessionLabel:
    """Split a session's description into the user's text and the parts of the label.

    >>> tuple(split_label("[holder=cron host=web-1]")), tuple(split_label("nightly report"))
    (('', 'cron', 'web-1'), ('nightly report', '', ''))
    """
    description, opening, label = text.rpartition("[holder=")
    holder, separator, host = label.rpartition(" host=")
    if opening and separator and host.endswith("]"):
        return SessionLabel(description.removesuffix(" "), holder, host[:-1])
    return SessionLabel(text, "", "")
