"""Makes two overlapping deposits in each setup and with each kind of lock, and prints the outcomes."""

import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import nullcontext
from types import SimpleNamespace

import django
from django.conf import settings
from django.core.management import call_command
from django.db import Error, connections, models, transaction
from django.test import override_settings

import lessor
from lessor.adapters.django import locked_transaction

server, endpoints, variant = json.loads(sys.argv[1])
if variant == "psycopg2":
    sys.modules["psycopg"] = None
server["ENGINE"] = "django.db.backends.postgresql"
repeatable_read = {"OPTIONS": {"options": r"-c default_transaction_isolation=repeatable\ read"}}
settings.configure(
    INSTALLED_APPS=["__main__", "lessor.adapters.django", *(["cachalot"] if variant == "cachalot" else [])],
    DATABASES={"default": server, "other": dict(server), "snapshot": server | repeatable_read},
    LESSOR={"ENDPOINTS": endpoints},
)
django.setup()
call_command("migrate", verbosity=0)

# The databases of reads, of writes, of the block, and of the request's transaction.
SETUPS = {
    "plain": ("default", "default", "default", None),
    "atomic requests": ("default", "default", "default", "default"),
    "repeatable read": ("snapshot", "snapshot", "snapshot", None),
    "routed": ("other", "other", "other", "other"),
    "routed, without using": ("other", "other", "default", None),
    "routed atomic requests, without using": ("other", "other", "default", "other"),
    "replica": ("other", "default", "default", None),
}


class Account(models.Model):  # noqa: DJ008
    balance = models.IntegerField()

    class Meta:
        db_table = "account"


def query(sql, using="default"):
    with connections[using].cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0]


def count_waiters():
    return query("SELECT count(*) FROM pg_locks WHERE NOT granted") + sum(bool(v.waiting) for v in observer.leases())


def race(kind, reads, writes, using, outer):
    readers, overlapping, both_read = [], threading.Event(), threading.Event()

    def deposit():
        block = locked_transaction("x", using=using, timeout=60) if kind == "lease" else transaction.atomic(using)
        try:
            with transaction.atomic(outer) if outer else nullcontext(), block:
                account = (Account.objects.select_for_update() if kind == "row" else Account.objects).get()
                query("SELECT 1", using)  # takes the snapshot, even if the read was cached
                readers.append(account)
                if len(readers) == 2:
                    both_read.set()
                assert overlapping.wait(60)
                account.balance += 1
                account.save()
                transaction.on_commit(lambda: both_read.wait(60), outer or using)  # delays a cache's invalidation
        finally:
            both_read.set()
            connections.close_all()

    router = SimpleNamespace(db_for_read=lambda *_, **__: reads, db_for_write=lambda *_, **__: writes)
    with override_settings(DATABASE_ROUTERS=[router]), ThreadPoolExecutor(2) as threads:
        Account.objects.using(reads).update(balance=0)
        Account.objects.get()  # fills a query cache
        calls = [threads.submit(deposit) for _ in range(2)]
        while not both_read.is_set() and not (readers and count_waiters()):
            wait(calls, 0.01)
        overlapping.set()
    try:
        for call in calls:
            call.result()
    except lessor.LockMisused:
        return "refuses"
    except Error:
        return "raises"
    return "right" if query("SELECT balance FROM account") == 2 else "lost"


with lessor.connect(endpoints) as observer:
    print(json.dumps({name: [race(kind, *setup) for kind in ("row", "lease", None)] for name, setup in SETUPS.items()}))
