"""Multi-Paxos, by which the nodes agree on one log of entries.

The log is a sequence of numbered slots. Every node applies the same entry in each slot to its own copy of the lease
state (`core/state/`), so all copies agree (P1 in docs/reference/guarantees.md). This package decides which entry that
is, and knows almost nothing about locks. "Consensus" in docs/internals/protocol.md specifies the messages, and
`core/limits.py` has their timeouts.

Nothing here reads a clock, a socket or a file. Each role is a class whose `step` method takes one message and returns
`Effects`, which are the rows to write and the messages to send. Time and randomness arrive in a `Tick` message. The
caller must make the writes durable before it sends the messages (P2). In return, the network may lose, delay, duplicate
or reorder any message between nodes. `actors/base.py` is that caller in a real node.

The roles
---------

A node has five roles, which `actors/__init__.py` introduces. The gateway and the expiry timer only give the leader
something to propose. The other three run Paxos, and are best read in this order:

1. `acceptor.py` is the memory of the protocol. An acceptor promises to refuse ballots below a given one, and votes for
   the entries that its promise allows. A ballot (`core/ballot.py`) is a number that only one node can use. An entry is
   chosen once a majority of the acceptors has voted for it in the same slot under the same ballot.
2. `proposer.py` makes a node the leader, which Paxos calls phase 1. `leader.py` then proposes the entries for one term,
   which is phase 2. A term is the time for which a node leads under one ballot.
3. `learner.py` works out which entries are chosen, and applies them in slot order. `Learner._chosen_vote` lists the
   three ways in which it can know.

The path of one lock
--------------------

A lock needs only phase 2, because one run of phase 1 covers all later slots.

1. The gateway submits the claim as an encoded command, and `LeaderTerm.submit` queues it.
2. As soon as there is room among the slots in flight, `LeaderTerm.propose` puts the queued commands into a `Batch`, and
   sends it in an `Accept`. `fan_out.py` sends that to a majority first, and to the other followers a little later.
3. `Acceptor._on_accept` writes the vote and reports it, unless the acceptor has promised a higher ballot. In that case
   it responds with a `Nack`, which ends the leader's term.
4. The leader's learner counts the votes. With a majority, it applies the batch and gives the results to the gateway.
   It also reports its `Progress` to the proposer, which makes room for the next slot.
5. Each later `Accept` or heartbeat says up to which slot the log is chosen. A follower applies its own vote for such a
   slot if it voted under that leader's ballot. Otherwise its vote may hold another entry, so it fetches the chosen one.

Each batch carries the time that has passed in its term, as measured by `term_clock.py`. Leases expire by these
timestamps rather than by a node's own clock, so every node ends a lease in the same slot.

When the leader fails
---------------------

A follower that misses the heartbeats, or loses its connection to the leader, first asks its peers for a pre-vote. They
refuse while they hear from a leader, so a node that returns from a partition cannot depose one. With a majority of
pre-votes, the node picks a ballot above all that it has seen, and sends a `Prepare`: to its own acceptor first, so that
it cannot use the ballot again after a crash, and then to the others.

Each `Promise` lists the acceptor's votes in the slots that the candidate has not applied. Any two majorities overlap,
so the promises of a majority include every entry that may have been chosen there. The new leader proposes the entry
with the highest ballot again in each of those slots, and a `NoOp` in each gap. Once they are chosen, it proposes a
`Lead` entry, which starts its term in the log, and then its own batches.

The supporting modules
----------------------

These keep the cluster moving:

- `catch_up.py` fetches the entries that a learner has missed, or a snapshot if the peers no longer have them.
- `snapshot_sender.py` serves that snapshot, or a backup, and `installation.py` installs it in slices.
- `step_down.py` decides when a leader that makes no progress gives up, and when a node stays out of an election.
- `progress.py` tracks which followers respond, and raises the state version once all members support the new one.

`core/members/` decides who may vote. In addition, `rollback.py` extends the acceptor to detect a disk that was restored
from an older copy, and so has lost promises.

Finally, `entry_failure.py` has the error that stops a node if applying an entry raises an exception.
"""
