"""The recipes that users import from `lessor.recipes.aio`."""

from ...shared.recipes import (
    SKIPPED,
    GroupNotEmpty,
    Leader,
    LeadershipChanged,
    Member,
    MemberExists,
    NoSuchGroup,
    Skipped,
)
from ..locks import ReentrantLock
from .announcement import Announcement
from .barrier import Barrier, DoubleBarrier
from .cached_lock import CachedLock
from .election import Election, Leadership
from .gate import Gate
from .group import Group
from .observation import Observation
from .party import Party
from .semaphore import Semaphore
from .singleton import job_lease, singleton
from .stable_leadership import StableLeadership
from .workers import Workers

__all__ = [
    "SKIPPED",
    "Announcement",
    "Barrier",
    "CachedLock",
    "DoubleBarrier",
    "Election",
    "Gate",
    "Group",
    "GroupNotEmpty",
    "Leader",
    "Leadership",
    "LeadershipChanged",
    "Member",
    "MemberExists",
    "NoSuchGroup",
    "Observation",
    "Party",
    "ReentrantLock",
    "Semaphore",
    "Skipped",
    "StableLeadership",
    "Workers",
    "job_lease",
    "singleton",
]
