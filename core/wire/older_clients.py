"""Converts messages for clients that announce an earlier state version, or none.

Clients drop a message with a field that they do not know, and show the bare code of a refusal that they do not know.
"""

from dataclasses import replace
from typing import Any, Final

from . import versions
from .access import AccessRule, KeyInfo, KeyPage
from .first_release import as_first_release
from .requests import Answer
from .results import Failed

_REFUSALS_OF_VERSION_4: Final = ("state_full", "bytes_of_key")


def for_client(message: Any, version: int | None) -> Any:
    """Return a message in a form that a client can read. `version`: what it has announced, None if nothing."""
    if isinstance(message, Answer) and (version or 0) < versions.BYTE_QUOTAS:
        match message.result:
            case KeyPage(keys, upto):
                message = replace(message, result=KeyPage(tuple(map(_without_bytes, keys)), upto))
            case Failed(_, _, (facts,)) if facts.about in _REFUSALS_OF_VERSION_4:
                message = replace(message, result=as_first_release(message.result))
    return as_first_release(message) if version is None else message


def _without_bytes(info: KeyInfo) -> KeyInfo:
    return KeyInfo(info.number, info.name, AccessRule(info.rule.keys, info.rule.grants, info.rule.quota))
