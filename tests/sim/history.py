"""The history that checkers inspect: every client call and its result, in true time."""

import enum
from dataclasses import dataclass, field
from typing import Any


class Verdict(enum.Enum):
    """The outcome of a call, as its caller sees it."""

    PENDING = "pending"
    DONE = "done"  # it happened
    NOT_DONE = "not done"  # it definitely did not happen and will not
    UNKNOWN = "unknown"


@dataclass(slots=True, eq=False)
class Op:
    """One call. `holder` is unique to each acquire, so that each claim in the log can be traced to its call."""

    number: int
    client: int
    kind: str  # acquire, release, renew, close, mark
    name: str
    start_us: int
    holder: str = ""
    ttl_ms: int = 0
    wait_ms: int = 0
    token: int = 0  # the granted one, or the one named by the call
    end_us: int = 0
    verdict: Verdict = Verdict.PENDING
    result: Any = None
    abandoned: bool = False
    unused_in_session: int = 0  # it was abandoned after its mark had been set in this session
    from_former_cluster: bool = False  # names a lease of a replaced cluster
    lost_us: int = 0  # when its client reported the loss; afterwards it may release the lease by itself
    succeeded_us: int = 0  # when the work under its `once` lease succeeded, or the run of its period started

    def __str__(self) -> str:
        call = f"{self.kind} {self.name} token={self.token} holder={self.holder} ttl={self.ttl_ms} wait={self.wait_ms}"
        return f"#{self.number} c{self.client} {call} {self.start_us}-{self.end_us} {self.verdict.value} {self.result}"


@dataclass(slots=True)
class History:
    """All calls of a world in order of their start."""

    ops: list[Op] = field(default_factory=list)
    acquires: dict[str, Op] = field(default_factory=dict)  # by holder
