"""Two greenlets use one thread-local connection or session. Prints what happens to the second one's transactions."""

import sys
from contextlib import contextmanager

import gevent.event

import lessor

framework, endpoints = sys.argv[1:]
lessor.configure(endpoints)

if framework == "django":
    import django
    from django.conf import settings
    from django.core.management import call_command

    from lessor.adapters.django import locked_transaction

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    settings.configure(INSTALLED_APPS=["lessor.adapters.django"], DATABASES={"default": database})
    django.setup()
    call_command("migrate", verbosity=0)
else:
    from sqlalchemy import MetaData, create_engine
    from sqlalchemy.orm import scoped_session, sessionmaker

    from lessor.adapters.sqlalchemy import fence_table, lock_transaction

    engine = create_engine("sqlite://")
    fence_table(MetaData()).create(engine)
    session = scoped_session(sessionmaker(engine))

    @contextmanager
    def locked_transaction(name):
        yield lock_transaction(session, name)
        session.commit()


def attempt(name):
    try:
        with locked_transaction(name):
            return "entered"
    except lessor.LockMisused:
        return "refused"


with locked_transaction("greenlets") as lease:
    print(gevent.spawn(attempt, "greenlets").get(), gevent.spawn(attempt, "unrelated").get())
    lease.check()
with lessor.lock("greenlets"):
    waiter = gevent.spawn(attempt, "greenlets")
    while not lessor.default_client().waiting():
        gevent.sleep(0.01)
    print(gevent.spawn(attempt, "unrelated").get())
print(waiter.get(), attempt("greenlets"))


def hold_until_contended():
    with locked_transaction("greenlets"):
        is_held.set()
        while not lessor.default_client().waiting():
            gevent.sleep(0.01)


# The lease is the other greenlet's, so waiting for it is no deadlock.
is_held = gevent.event.Event()
holder = gevent.spawn(hold_until_contended)
is_held.wait()
with lessor.lock("greenlets"):
    holder.get()
    print("entered")
