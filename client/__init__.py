"""The client: one protocol without I/O, with a blocking and an asyncio API on top.

The client's decisions, such as when to retry, renew or give up a lease, are in `sansio/`. That code consumes packets
and clock readings and produces packets, so the simulator can run it without a network. An engine drives it with real
sockets, and a connection passes the application's calls to the engine.

- `aio/` is the asyncio API. Its engine runs in the application's event loop.
- `sync/` is the blocking API. `make format` generates it from the asyncio API, so edit that instead. The exceptions are
  `sync/connection.py`, `sync/engine.py`, `sync/shard.py`, `sync/spread_runner.py`, `sync/task_id.py`,
  `sync/wake_chain.py` and `sync/watch_io.py`. Its engine has its own thread, so an exception from a signal handler
  cannot corrupt the protocol's state.
- `shared/` has the code that both APIs use unchanged.

The path of one lock
--------------------

    lessor.lock ─▶ Lock ─▶ LeaseClient ─▶ connection ─▶ engine ─▶ Protocol ─▶ socket ─▶ the leader
                                                                                            │
    the block ◀─── Lease ◀─────────────── connection ◀─────────── Protocol ◀─ socket ◀──────┘

1. `lock` in `aio/default_lock.py` validates its arguments (`shared/acquire_options.py`), and returns a `Lock`. Nothing
   is connected yet, because the lock only has a reference to a client (`shared/client_ref.py`).
2. Entering the `Lock` (`aio/lock.py`, `aio/base_lock.py`) records a hold (`shared/holds.py`), and resolves that
   reference. The hold exists before the request, so that an interrupted entry can be undone.
3. `LeaseClient._claim` in `aio/lease_client.py` builds a `Claim`, and passes it to the connection. In
   `aio/connection.py`, the task calls the protocol, wakes `aio/engine.py`, and awaits a future. In the blocking API,
   the thread submits a job to the engine, and waits on a latch.
4. `Protocol.acquire` in `sansio/protocol.py` starts to track the claim (`sansio/acquire.py`). `sansio/session.py` opens
   a session if there is none. `sansio/requests.py` numbers the request, and keeps that number through retries and
   redirects, so that the service executes it only once.
5. The engine sends the protocol's packets through `shared/engine/sockets.py`, and feeds it those that arrive.
   `actors/__init__.py` follows the request through the nodes.
6. If the lock is taken, the claim waits for a notice of its grant. `sansio/pings.py` keeps the session alive, and polls
   the claim in case that notice is lost.
7. The grant becomes a `LeaseRecord` (`sansio/records.py`). `clock.py` maps its expiry onto the local clock, counting
   from when a request was first sent, so that the client gives up a lease before the service does. The caller wakes up,
   and wraps the record in a `Lease` (`aio/lease.py`, `shared/lease.py`).
8. While the block runs, `sansio/held_leases.py` renews the lease whenever two thirds of its TTL remain. If the deadline
   passes, the lease is lost, and `shared/notify.py` tells the application.
9. The end of the block sends a `Release` along the same path, and raises LeaseLost if the lease ended too early.

What is built on that
---------------------

- `aio/try_lock.py`, `aio/lock_any.py`, `aio/once.py` and `aio/rate_limit.py` are the other ways to guard some work.
  A rate limit gets an `aio/permit.py` through `aio/permit_requests.py`, unless `shared/refusals.py` refuses it first.
  Its warnings are in `shared/limit_warnings.py`.
  `once` ends in `shared/completion.py`, with `shared/fingerprints.py` and `shared/stored_results.py` for its options.
  A result names its function with `shared/origins.py`.
  Decorators that accept a function as the name start with `prepare_decorator` in `shared/functions.py`.
  `shared/generators.py` wraps generators, and `shared/unused_marks.py` undoes a call that ends before its work begins.
- `aio/denials.py` explains why a claim that may not wait was denied, and `sansio/causes.py` why one is still queued.
- `aio/recipes/` has elections, semaphores, singleton jobs and more. `aio/client.py` has a factory method for each, and
  `aio/default_client.py` has the calls that use the default client.
- `aio/spread.py` shares shards among replicas. Its decisions are in `sansio/spread/`, and run in the engine.
  `shared/spread/spread_host.py` and each API's runner run the handlers, and `runtime/sigterm.py` delays that signal.
- `shared/engine/presence.py` keeps a file locked, so that this process's death frees its locks. In a session directory,
  `death_watch.py` starts looking for dead clients before the first request.
- `aio/watch.py` streams events. `aio/admin.py` and `aio/inspector.py` have the calls that keep no local state.

The supporting modules
----------------------

- `resources.py`, `durations.py` and `normalization.py` convert the user's arguments.
- `warnings.py` decides whether a warning has been given before, and attributes a warning to the user's line.
  The warnings about paths that exclude their parents or children are in `shared/nesting_warnings.py`.
- `errors.py`, `states.py`, `views.py`, `overview.py` and `ticket.py` define what the user gets back. Pickles name a
  class by its module, so moving one breaks task queues whose workers run different releases.
- `operations.py`, `access.py` and `holders.py` have the requests for stored objects, access rules and Juju's leases.
  `operations.py` also pages through listings, including those of holders and waiters.
- `runtime/` deals with the interpreter and the process: forks, exit, green threads and the keeper subprocess.
- `ops/` serves tools such as the CLI and the dashboard. `status.py` is the former location of `ops/status.py`.
"""
