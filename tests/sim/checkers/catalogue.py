"""The list of checkers: at least one per guarantee, plus a few general ones."""

from .base import Checker
from .linearizable import Linearizable
from .operated import OperatorSafety
from .p1_agreement import Agreement
from .p1_older_copy import RollbackSafety
from .p2_durable import Durability
from .p3_exclusion import Exclusion
from .p4_at_least import MinimumDuration
from .p5_fenced import Fencing
from .p5_tokens_grow import MonotonicTokens
from .p6_exactly_once import ExactlyOnce
from .p7_fair import Fairness
from .p8_loss_told import LossReported
from .p9_definite import DefiniteOutcomes
from .p10_bounded import ResourceBounds
from .p11_hostile_input import HostileInput
from .serves import Availability
from .stops import NoInternalErrors
from .wide_p1_restored import RestoreEquivalence
from .wide_p3_ended import EndedSessions
from .wide_p3_exclusion import FullModelExclusion, LockDelay
from .wide_p4_configured import NamespaceSettings
from .wide_p4_pinned import PinnedLeases
from .wide_p4_told import HolderNotified
from .wide_p5_registers import FencedRegisters
from .wide_p6_named import AtomicTransactions, SessionTakeover, TargetedEffects
from .wide_p7_fair import DeadlockDetection, FullModelFairness
from .wide_p10_bounded import FullModelBounds

FULL_MODEL: tuple[type[Checker], ...] = (
    RestoreEquivalence,
    FullModelExclusion,
    LockDelay,
    EndedSessions,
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

ALL: tuple[type[Checker], ...] = (
    Agreement,
    RollbackSafety,
    Durability,
    Exclusion,
    MinimumDuration,
    MonotonicTokens,
    Fencing,
    ExactlyOnce,
    Fairness,
    LossReported,
    DefiniteOutcomes,
    ResourceBounds,
    HostileInput,
    Linearizable,
    NoInternalErrors,
    Availability,
    OperatorSafety,
    *FULL_MODEL,
)
"""Ordered by guarantee. The world itself checks liveness."""

BY_NAME = {checker.__name__: checker for checker in ALL}
