"""Exits in the middle of a locked transaction, which an exit handler either commits or leaves open."""

import atexit
import sys
from contextlib import ExitStack

import lessor

framework, action, endpoints, namespace = sys.argv[1:]
transaction = ExitStack()


@atexit.register  # before anything uses `weakref.finalize`, so this runs after its exit handler
def finish():
    print("held:", lease.held)
    if action == "commit":
        transaction.close()
    print(action)


lessor.configure(endpoints, namespace, session_timeout=600)
if framework == "django":
    import django
    from django.conf import settings
    from django.core.management import call_command

    from lessor.adapters.django import locked_transaction

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    settings.configure(INSTALLED_APPS=["lessor.adapters.django"], DATABASES={"default": database})
    django.setup()
    call_command("migrate", verbosity=0)
    lease = transaction.enter_context(locked_transaction("account", ttl=600))
else:
    import sqlalchemy

    from lessor.adapters.sqlalchemy import fence_table, lock_transaction

    engine, metadata = sqlalchemy.create_engine("sqlite://"), sqlalchemy.MetaData()
    fence_table(metadata)
    metadata.create_all(engine)
    lease = lock_transaction(transaction.enter_context(engine.begin()), "account", ttl=600)
