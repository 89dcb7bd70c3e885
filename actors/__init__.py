"""A running node: five Pykka actors, which talk to other processes in CBOR over ZeroMQ, and store data in SQLite.

The nodes agree on a log, whose numbered positions are called slots. Each slot holds one entry, which is usually a batch
of the clients' commands.

The five actors
---------------

Every node runs one actor for each of five roles, whether or not it is the leader.

- `GatewayActor` (`gateway.py`, with the core `core/gateway/gateway.py`) owns the client port. On the leader, it admits
  requests and returns their responses. On any other node, it redirects clients to the leader.
- `ProposerActor` (`proposer.py`, `core/paxos/proposer.py`) runs elections. On the leader, it puts commands into
  batches, stamps each batch with the time, and proposes it for the next slot of the log. It stores nothing.
- `AcceptorActor` (`acceptor.py`, `core/paxos/acceptor.py`) votes on proposals. It owns the journal, `journal.db`, which
  keeps its promises and votes across a crash.
- `LearnerActor` (`learner.py`, `core/paxos/learner.py`) finds out which entries were chosen, and applies them in order
  to the lease state. It saves that state in the lease tables, `leases.db`, and publishes the event feed.
- `ExpiryTimerActor` (`expiry_timer.py`, `core/expiry_timer.py`) asks the leader's proposer for a batch shortly after
  each deadline. A lease expires only when a batch is applied, so an idle cluster needs this trigger.

Within a node, the actors pass Python objects with Pykka's `tell`. A message for a client or another node is encoded as
CBOR (`core/wire/`), and sent through a ZeroMQ socket (`transport/`). The journal and the lease tables are SQLite
databases (`storage/`), unless `--store` names another kind.

The actors make none of the protocol's decisions. Each has a core in `core/`, which is a deterministic function from a
message to a list of writes and sends. The actor owns the sockets and files, feeds its core, and carries out what the
core returns. Because of this split, the simulator can run the same cores without a network or a disk.

The path of one lock
--------------------

DEALER and ROUTER are kinds of ZeroMQ socket.

    client ──DEALER──▶ gateway ──tell──▶ proposer ──tell────▶ own acceptor    (journal, fsync) ─tell───┐
                                              └──DEALER──▶ peers' acceptors   (journal, fsync) ─DEALER─┤
                                                                                                       ▼
    client ◀─ROUTER── gateway ◀──tell── learner: a quorum has accepted → apply in slot order ◀─────────┘
                                           ├──▶ the lease tables, after the response
                                           └──▶ the event feed

1. A client sends a `Request` with a `Claim` to the leader's gateway. The gateway checks it, encodes it as a command
   with a unique tag, and passes it to the proposer in a `Submit`. `core/gateway/__init__.py` lists the checks.
2. The proposer puts the waiting commands into one entry, and sends that to the acceptors in an `Accept`. The entry is
   encoded once, and acceptors store it without decoding it.
3. Each acceptor commits its vote to its journal. It then passes the vote to its own learner (`Learn`), and a follower's
   acceptor also reports it to the leader's learner (`Accepted`).
4. Once a majority has voted, the leader's learner applies the entry. Only now does the state machine in `core/state/`
   decide whether the lock is free, and assign the fencing token. The results go to the gateway in an `Applied`.
5. The gateway finds the request by its tag, and sends the `Response`. If the claim has to wait, the response says so,
   and the grant follows as a `Notice` when a later entry frees the lock.

An acquire thus costs two network round trips and one fsync in series. A renewal or a release takes the same path. The
response does not wait for the lease tables, which are saved twice a second; after a crash, the journal replays the
rest. Followers apply the same entry once the leader tells them that it is chosen, and respond to nobody.

How a role runs
---------------

Read `RoleActor.on_receive` in `base.py` first, and then the five actors in the order above. In each turn, an actor:

1. Steps its core through the pending messages.
2. Steps the core with a `Tick` that carries the time and randomness. The clock is read after the messages have arrived,
   so that no timestamp predates the message that it stamps.
3. Commits all writes in one transaction.
4. Sends the messages, whose writes are now durable (P2 in docs/reference/guarantees.md).

Four more modules explain how messages reach an actor, and how the actors become a node:

- `inbox.py` collects a role's messages, from other roles and from its sockets, for its next turn.
- `loop.py` gives the roles their turns on one thread. If a turn blocks, as on a hung disk, the other roles move on to a
  new thread. `loop_actor.py` fits a Pykka actor into that loop, and is the only user of Pykka's private hooks.
- `links.py` delivers a message to the node and role that a core has addressed: with Pykka's `tell` on the same node,
  and as a ZeroMQ packet to any other. It also validates the packets that arrive from peers.
- `node.py` opens the data directory, binds the ports, and starts the roles. The learner starts first, because other
  roles need the state that it loads, and the proposer starts last. If any role fails, the whole node stops.

The supporting modules
----------------------

These are not on the path of a lock, so read them when you need them.

- `service.py` runs a node together with its monitoring, for both `lessor serve` and `lessor.embedded`.
- `embedded.py` runs a node inside an application's process, and `arguments.py` validates the arguments for that.
- `local.py` adds what the node of a `local:DIR` directory does: it owns the directory, reports the clients that have
  died, and decides when to exit. `local_renewals.py` renews the leases of holders that are alive but cannot renew.
- `peer_state.py` holds what the roles of one node share about their peers, and `peers.py` words the warnings about
  peers that are unreachable, unresponsive or misconfigured.
- `work_clock.py` measures how long the roles work rather than wait, which tells the gateway when to shed load.
- `errors.py` has the errors about a node as a whole.
- `monitoring/monitor.py` probes the roles, and answers the health checks. `monitoring/metrics.py` formats the metrics,
  and `monitoring/http_server.py` serves both as the pages of `monitoring/page.py`.
- `monitoring/watchdog.py` ends a node that hangs, or whose address has changed according to `monitoring/addresses.py`.
  It reports the node's state to systemd through `monitoring/systemd.py`.
"""
