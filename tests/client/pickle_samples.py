"""One object of each kind that a program can pickle, with each option that changes what its pickle contains.

Every lock is on "x" or below it.
"""

import lessor
import lessor.aio
import lessor.recipes

from ..support.once import make_once


def name_of(key):
    return ("x", key)


def cost_of(amount):
    return amount


def on_lost(lease):
    pass


def make_locks(api, client):
    """Return the locks that are both context managers and decorators."""
    default = api.default_client()
    options = {"timeout": 60, "data": b"data", "max_hold": "1h", "progress_timeout": "1h", "on_lost": on_lost}
    if api is lessor.aio:
        cancelling = {
            "lock, cancel_on_loss": api.lock("x", cancel_on_loss=True),
            "semaphore, cancel_on_loss": api.semaphore("x", 2, cancel_on_loss=True),
        }
    else:
        cancelling = {}
    return cancelling | {
        "lock": api.lock("x"),
        "lock, options": api.lock("x", ttl=60, **options),
        "lock, keeper": api.lock("x", keeper="process"),
        "lock, client": client.lock("x", holder="me"),
        "read_lock": default.read_lock("x"),
        "write_lock": client.write_lock("x"),
        "lock_all": client.lock_all([lessor.read("x", "a"), lessor.write("x", "b"), lessor.units(("x", "c"), 1, 2)]),
        "lock_any": api.lock_any([("x", "a"), ("x", "b")]),
        "lock_any, count": client.lock_any([("x", "a"), ("x", "b")], count=2, **options),
        "reentrant_lock": default.reentrant_lock("x"),
        "reentrant_lock, client": client.reentrant_lock("x", **options),
        "cached_lock": default.cached_lock("x"),
        "cached_lock, client": client.cached_lock("x"),
        "semaphore": default.semaphore("x", 2),
        "semaphore, timeout": api.semaphore("x", 2, timeout=60),
        "semaphore, options": api.semaphore("x", 2, **options),
        "rate_limit": _limit(api),
        "rate_limit, client": _limit(client),
        "rate_limit, combined": _limit(api) & _limit(api, ("x", "b")),
    }


def make_decorators(api, client):
    """Return the objects that are only decorators."""
    singleton = (lessor.recipes.aio if api is lessor.aio else lessor.recipes).singleton
    shielded = {"once, shield": make_once(api, "x", keep="1h", shield=True)} if api is lessor.aio else {}
    return shielded | {
        "lock, name function": api.lock(name_of, on_lost=on_lost),
        "once": make_once(api, "x", keep="1h"),
        "once, client": make_once(client, "x", keep="1h", on_lost=on_lost),
        "once, name function": make_once(api, name_of, keep="1h"),
        "once, replay": make_once(api, "x", keep="1h", replay=True),
        "once, name function, fingerprint": make_once(api, name_of, keep="1h", fingerprint=cost_of),
        "rate_limit, name function": _limit(api, name_of),
        "rate_limit, cost": _limit(api, cost=cost_of),
        "rate_limit, combined, name function, cost": _limit(api, name_of) & _limit(api, ("x", "b"), cost=cost_of),
        "singleton": singleton("x"),
        "singleton, client": client.singleton("x", on_lost=on_lost),
        "singleton, min_hold": singleton("x", min_hold="1h"),
        "singleton, until_success": singleton("x", every="7d", until_success=True),
        "singleton, name function, every": singleton(name_of, every="7d"),
    }


def make_blocks(api, client):
    """Return the objects that are only context managers."""
    return {
        "try_lock": api.try_lock("x"),
        "try_lock, client": client.try_lock("x"),
        "announcement": api.default_client().party("x").announce(),
    }


def make_recipes(api):
    """Return the other recipes. They contain their client, and only the default client can be pickled."""
    default = api.default_client()
    return {
        "default_client": default,
        "barrier": default.barrier("x", 1),
        "double_barrier": default.double_barrier("x", 1),
        "election": default.election("x"),
        "gate": default.gate("x"),
        "group": default.group("x"),
        "party": default.party("x"),
    }


def make_transactions(alias):
    """Return a locked transaction with a fixed name, and one with a name function."""
    from lessor.adapters.django import locked_transaction

    return locked_transaction("x", using=alias), locked_transaction(name_of, using=alias)


def make_function(api, kind, *, generator=False):
    """Return a function to decorate. It is local, so cloudpickle saves it by value, as it does one in `__main__`."""

    def work(key, amount, probe):
        return probe()

    def produce(key, amount, probe):
        yield probe()

    async def work_async(key, amount, probe):
        return probe()

    async def produce_async(key, amount, probe):
        yield probe()

    def work_once(*arguments):
        return arguments[-1]()

    async def work_once_async(*arguments):
        return arguments[-1]()

    if kind.startswith("once") and "name function" not in kind:  # a fixed name is refused if there are parameters
        return work_once_async if api is lessor.aio else work_once
    if api is lessor.aio:
        return produce_async if generator else work_async
    return produce if generator else work


def _limit(api, name=("x", "a"), **options):
    return api.rate_limit(name, 1, per="1h", timeout=0, **options)
