"""Who belongs to a cluster, and how that changes. `core/paxos/` builds on this package, and counts only members' votes.

- `membership.py` has the rules for changing the members, one node at a time, through an entry in the log.
- `reconfiguration.py` checks such a change with the affected nodes before the leader proposes it, and
  `copy_progress.py` reports how much of the state a node has copied.
- `bootstrap.py` creates the first state of a new cluster, as for `lessor init`.
- `peer_policy.py` decides whose packets a node accepts, so that a node that has lost its data directory cannot vote as
  the member that it once was.
- `relocation.py` keeps a node that may be a copy from contacting the cluster that it was copied from.
"""
