"""The list of checkers: at least one per guarantee, plus a few general ones."""

from ..deaths.checkers import FreedLeases, TrueDeaths
from ..full_model.checkers.p1_restore import RestoreEquivalence
from ..full_model.checkers.p3_ended_sessions import EndedSessions
from ..full_model.checkers.p3_exclusion import FullModelExclusion, LockDelay
from ..full_model.checkers.p3_takeover import SupersededHolders
from ..full_model.checkers.p4_namespace_settings import NamespaceSettings
from ..full_model.checkers.p4_notices import HolderNotified
from ..full_model.checkers.p4_pins import PinnedLeases
from ..full_model.checkers.p5_registers import FencedRegisters
from ..full_model.checkers.p6_effects import AtomicTransactions, SessionTakeover, TargetedEffects
from ..full_model.checkers.p7_fairness import DeadlockDetection, FullModelFairness
from ..full_model.checkers.p10_bounds import FullModelBounds
from ..marks.checkers import (
    CountedLosses,
    DefiniteMarks,
    DoneOnce,
    ExactWindows,
    LastingMarks,
    MarkQuotas,
    NothingKeptForMarks,
    OncePerPeriod,
    OneOfAPool,
    WaitersBehindMarks,
)
from ..marks.jobs import EarlyCalls
from ..marks.permits import CombinedLimits, ExactCounters, RepeatedRefusals
from ..marks.results import ReplayedResults
from ..waiting.checkers import AbsentWaiters, DisturbedWaiters, FreshPermits, PermitQueues, PoolGrants
from .admission import PromptAdmission
from .availability import Availability
from .base import Checker
from .bounded_work import BoundedWork
from .cached_locks import CachedBlocks, CachedTenure
from .event_loops import LiveLoopKeeps, StalledLoopLoses
from .floods import FloodIsolation
from .internal_errors import NoInternalErrors
from .linearizable import Linearizable
from .operator_safety import OperatorSafety
from .p1_agreement import Agreement
from .p1_rollback import RollbackSafety
from .p2_durability import Durability
from .p3_exclusion import Exclusion
from .p4_duration import MinimumDuration
from .p5_clock_tokens import RaisedTokens
from .p5_fencing import Fencing
from .p5_monotonic_tokens import MonotonicTokens
from .p6_exactly_once import ExactlyOnce
from .p7_departed_waiters import DepartedWaiters
from .p7_fairness import Fairness
from .p8_kept_alive import KeptAlive
from .p8_loss_reported import LossReported
from .p8_refused_releases import RefusedReleases
from .p8_shared_renewals import SharedRenewals
from .p9_definite import DefiniteOutcomes
from .p10_bounds import ResourceBounds
from .p11_hostile_input import HostileInput
from .p12_progress import MajorityProgress
from .p13_expiry import BoundedExpiry
from .slow_idle import NothingRefused
from .state_versions import StateVersions
from .transfers import TransferCost

FULL_MODEL: tuple[type[Checker], ...] = (
    RestoreEquivalence,
    FullModelExclusion,
    LockDelay,
    EndedSessions,
    SupersededHolders,
    PinnedLeases,
    NamespaceSettings,
    HolderNotified,
    FencedRegisters,
    AtomicTransactions,
    TargetedEffects,
    SessionTakeover,
    FullModelFairness,
    DeadlockDetection,
    FullModelBounds,
)
"""Checkers for worlds whose applications use the full lease model."""

MARKS: tuple[type[Checker], ...] = (
    WaitersBehindMarks,
    DefiniteMarks,
    MarkQuotas,
    NothingKeptForMarks,
    LastingMarks,
    DoneOnce,
    ReplayedResults,
    ExactWindows,
    CombinedLimits,
    ExactCounters,
    RepeatedRefusals,
    OncePerPeriod,
    EarlyCalls,
    OneOfAPool,
    CountedLosses,
)
"""Checkers for worlds whose applications use marks."""

ALL: tuple[type[Checker], ...] = (
    Agreement,
    RollbackSafety,
    Durability,
    Exclusion,
    CachedBlocks,
    MinimumDuration,
    TrueDeaths,
    MonotonicTokens,
    RaisedTokens,
    Fencing,
    ExactlyOnce,
    Fairness,
    DepartedWaiters,
    CachedTenure,
    LossReported,
    RefusedReleases,
    SharedRenewals,
    KeptAlive,
    LiveLoopKeeps,
    StalledLoopLoses,
    DefiniteOutcomes,
    ResourceBounds,
    HostileInput,
    MajorityProgress,
    BoundedExpiry,
    FreedLeases,
    BoundedWork,
    Linearizable,
    NoInternalErrors,
    Availability,
    TransferCost,
    PromptAdmission,
    FloodIsolation,
    NothingRefused,
    OperatorSafety,
    StateVersions,
    AbsentWaiters,
    DisturbedWaiters,
    PoolGrants,
    PermitQueues,
    FreshPermits,
    *FULL_MODEL,
    *MARKS,
)
"""Ordered by guarantee. The world itself checks liveness."""

BY_NAME = {checker.__name__: checker for checker in ALL}
