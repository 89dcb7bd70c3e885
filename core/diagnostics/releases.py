"""Recognizes a node whose release is too old to copy a cluster's state."""

from typing import Final

from ..wire.requests import StatusResponse

STATE_VERSIONS: Final = {
    "0.1": 1,
    "0.2": 3,
    "0.3": 4,
    "0.4": 5,
    "0.5": 6,
    "0.6": 7,
    "0.7": 8,
    "0.8": 9,
    "0.9": 10,
    "0.10": 11,
    "0.11": 11,
    "0.12": 11,
    "0.13": 11,
    "0.14": 11,
    "0.15": 12,
    "0.16": 13,
}
"""The newest state version that each release supports. A node's status has only the one that is in effect."""


def describe_old_release(status: StatusResponse, member: StatusResponse) -> str:
    """Return why a node cannot read the state that `member` has, or "" if it may be able to."""
    supported = STATE_VERSIONS.get(".".join(status.version.split(".")[:2]))
    # A development build supports more than the release whose number it still has.
    if supported is None or status.version == member.version:
        return ""
    if max(supported, status.state_version) >= member.state_version:
        return ""
    return (
        f"node {status.node} is running release {status.version}, which is too old for the cluster's state version "
        f"{member.state_version}"
    )
