"""Which call accepts which option. test_lock_options.py checks this table, and the manual prints it."""

OPTIONS = (
    "ttl timeout data max_hold progress_timeout on_lost keeper holder detached auto_renew wait_for_release "
    "cancel_on_loss guards_rows"
).split()

TABLE = """
                                   ttl time data max prog lost keep hold det  auto wait cancel rows
lock                                +   +    +    +   +    +    +    +    +    +    +    +      +
@lock                               +   +    +    +   +    +    +    +    +    +    +    +      +
@lock(function)                     +   +    +    +   F    +    +    +    +    +    +    +      +
try_lock                            +   +    +    +   +    +    +    +    +    +    +    +      +
Client.lock                         +   +    +    +   +    +    +    +    +    +    +    +      +
@Client.lock                        +   +    +    +   +    +    +    +    +    +    +    +      +
Client.try_lock                     +   +    +    +   +    +    +    +    +    +    +    +      +
Client.read_lock                    +   +    +    +   +    +    +    A    A    A    A    +      N
Client.write_lock                   +   +    +    +   +    +    +    A    A    A    A    +      +
Client.lock_all                     +   +    +    +   +    +    +    A    A    A    A    +      +
lock_any                            +   +    +    +   +    +    +    A    A    A    A    +      +
Client.lock_any                     +   +    +    +   +    +    +    A    A    A    A    +      +
@once                               +   +    +    +   F    +    +    A    A    A    A    +      +
@Client.once                        +   +    +    +   F    +    +    A    A    A    A    +      +
Client.acquire                      +   +    +    +   +    +    +    +    +    +    B    B      +
Client.try_acquire                  +   ~    +    +   +    +    +    +    +    +    B    B      +
Client.resume                       G   ~    G    +   +    +    +    G    G    +    B    B      S
Client.reentrant_lock               +   +    +    +   +    +    +    A    A    A    A    R      +
@Client.reentrant_lock              +   +    +    +   +    +    +    A    A    A    A    R      +
Client.cached_lock                  +   +    C    C   C    C    C    C    C    C    C    C      +
semaphore                           +   +    +    +   +    +    +    A    A    A    A    +      N
@semaphore                          +   +    +    +   +    +    +    A    A    A    A    +      N
Client.semaphore                    +   +    +    +   +    +    +    A    A    A    A    +      N
@Client.semaphore                   +   +    +    +   +    +    +    A    A    A    A    +      N
recipes.Semaphore.acquire           +   +    +    +   +    +    +    A    A    A    B    B      N
recipes.Semaphore.try_acquire       +   ~    +    +   +    +    +    A    A    A    B    B      N
recipes.Semaphore.try_acquire_free  +   ~    +    +   +    +    +    A    A    A    B    B      N
recipes.Election.campaign           +   +    V    +   +    +    +    +    E    +    B    B      N
recipes.Election.try_campaign       +   ~    V    +   +    +    +    +    E    +    B    B      N
@singleton                          +   +    +    +   +    +    +    A    A    A    A    J      +
@recipes.singleton                  +   +    +    +   +    +    +    A    A    A    A    J      +
@Client.singleton                   +   +    +    +   +    +    +    A    A    A    A    J      +
locked_transaction                  +   +    T    T   T    T    T    T    T    T    T    T      W
lock_transaction                    +   +    T    T   T    T    T    T    T    T    T    T      W
"""
"""A plus sign means that the call has the option. A tilde marks a `timeout` that limits only the wait for a response.
A letter is a deliberate gap. `cancel_on_loss` exists only in asyncio, because a thread cannot be cancelled."""

GAPS = {
    "A": "It is for leases that are managed by hand. The other calls leave that to `lock` and `acquire`.",
    "B": "The call returns a lease and has no block. `Lease.release` takes `wait`.",
    "C": "The lease outlives each block and is shared between lock objects, so no caller's option could apply to it.",
    "E": "A leader that outlived its client would keep the standbys waiting.",
    "F": "The decorated function has no access to its lease, so it could never report progress.",
    "G": "It was fixed by the grant.",
    "J": "A job is always cancelled.",
    "N": "A reader, a semaphore and a leader's term guard no update, so they are never checked.",
    "R": "Blocks and `acquire` calls share the lease and can end in any order, so there is no one block to cancel.",
    "S": "The work under a ticket is another process's, which is checked like any other.",
    "T": "A transaction reuses the leases that it already has, so a later call's option could not apply. Its fence "
    "row, not its lease, keeps others out until it ends.",
    "V": "It is called `value`.",
    "W": "Its lock lasts until the commit, so there is nothing to refuse.",
}

ROWS = {name: dict(zip(OPTIONS, cells, strict=True)) for name, *cells in map(str.split, TABLE.splitlines()[2:])}
