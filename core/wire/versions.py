"""The versions of the replicated state: which rules and formats a log entry may use.

Every node must apply every entry in the same way. So a new rule applies from one place in the log on: the `Upgrade`
that a leader proposes once every member has said that it knows the version. Until then a node of the new release
behaves like the older one. The rules check `header.version`; nothing else says which release wrote an entry.

| version | first release | what it changes |
|---|---|---|
| 1 | 0.1.0 | |
| 2 | 0.2.0 | batches carry the leader's wall-clock time; the cluster has an identity; causes and refusals are codes, \
not texts; ending a session as an operator breaks its leases; holders are told what others do with their leases; \
nodes save the latest events; the limit of a semaphore can change, and a claim can ask for all free units |
| 3 | 0.2.0 | after a restore from a backup, all names stay closed for a while; the log can change the members of the \
cluster; the state has the rights and quotas of clients' keys |
| 4 | 0.3.0 | the state records the incarnation of every member; a command needs rights on all claims that it \
touches; keys have byte quotas; registers can be erased without a lease, and any namespace can be dropped |
"""

from typing import Final

FIRST: Final = 1
"""The version of a new state, which every release knows."""

WALL_CLOCK: Final = 2
"""From this version on, batches carry the leader's wall-clock time."""

CODES: Final = 2
"""From this version on, the state holds causes and refusals as codes, not as English texts."""

HOLDERS_ARE_TOLD: Final = 2
"""From this version on, a holder is notified if others renew, pin or amend its lease."""

ENDED_SESSION_BREAKS: Final = 2
"""From this version on, a session that an operator ends has its leases broken, so their names stay closed for a
while."""

EVENTS_ARE_SAVED: Final = 2
"""From this version on, nodes save the latest events with the state, and send them along with snapshots. No node of
the first release is left then, which would refuse the table and the snapshots."""

UNITS_VARY: Final = 2
"""From this version on, the log may hold changes of a semaphore's limit, and claims for all free units. No node of the
first release is left then, which could not read or apply them."""

ALL_CLOSED: Final = 3
"""From this version on, the state may have a record that keeps every name closed. An older node would grant them."""

MEMBERS_CHANGE: Final = 3
"""From this version on, the log may hold changes of the members."""

KEYS_HAVE_RIGHTS: Final = 3
"""From this version on, the log may say whose key a request came with, and the state has rules for keys."""

INCARNATIONS: Final = 4
"""From this version on, the state has the incarnation of every member, and no node trusts its first contact with a
peer."""

INDIRECT_RIGHTS: Final = 4
"""From this version on, a command also needs rights on the claims that it reaches through a claim's number, a session,
a semaphore, or the token under which it writes."""

BYTE_QUOTAS: Final = 4
"""From this version on, every record says for which key it counts, and a key can store only so many bytes."""

SPACE_IS_RECOVERABLE: Final = 4
"""From this version on, the log may hold `PurgeRegisters`, a namespace that was never created can be dropped, and a
full state refuses only what would make it larger."""

LATEST: Final = 4
"""The newest version that this release knows."""
