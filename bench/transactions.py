"""Compares an uncontended locked transaction with `select_for_update`, in Django, with three nodes.

The counts of statements include `BEGIN` and `COMMIT`.

Run `python -m bench.transactions`. It needs PostgreSQL's programs and the `dev` and `bench` extras.
"""

import statistics
import time
from pathlib import Path
from tempfile import TemporaryDirectory

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models, transaction
from django.test.utils import CaptureQueriesContext

import lessor
from lessor.adapters.django import locked_transaction
from tests.support import postgres

from .compare.servers import run_server

ROUNDS, CALLS = 15, 50


def compare() -> None:
    class Account(models.Model):  # noqa: DJ008
        balance = models.IntegerField(default=0)

        class Meta:
            app_label = "bench"

    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(Account)
    Account.objects.create(pk=1)

    def deposit(block, accounts) -> None:
        with block:
            account = accounts.get(pk=1)
            account.balance += 1
            account.save()

    cases = {
        "`select_for_update`": lambda: deposit(transaction.atomic(), Account.objects.select_for_update()),
        "`locked_transaction`": lambda: deposit(locked_transaction(("account", 1)), Account.objects),
        "`lessor.lock` alone": lessor.lock(("account", 1))(lambda: None),
    }
    samples: dict[str, list[float]] = {name: [] for name in cases}
    for _ in range(ROUNDS):  # interleaved, because a machine's speed varies
        for name, run in cases.items():
            for _ in range(CALLS):
                start = time.perf_counter()
                run()
                samples[name].append(time.perf_counter() - start)
    print("| | Statements | Median |\n|---|---|---|")
    for name, run in cases.items():
        with CaptureQueriesContext(connection) as statements:
            run()
        print(f"| {name} | {len(statements)} | {1000 * statistics.median(samples[name]):.1f} ms |")
    connection.close()


def main() -> None:
    if (programs := postgres.programs()) is None:
        raise SystemExit("PostgreSQL is not installed")
    with (
        postgres.server(programs) as host,
        TemporaryDirectory() as folder,
        run_server("lessor", Path(folder, "data")) as cluster,
    ):
        database = {
            "ENGINE": "django.db.backends.postgresql",
            "HOST": host,
            "USER": postgres.USER,
            "NAME": postgres.DATABASE,
        }
        settings.configure(
            INSTALLED_APPS=["lessor.adapters.django"],
            DATABASES={"default": database},
            LESSOR={"ENDPOINTS": cluster.endpoints},
        )
        django.setup()
        compare()


if __name__ == "__main__":
    main()
