"""Calls an example of the Django guide, either until its update, or from 30 threads at once."""

import signal
from concurrent.futures import ThreadPoolExecutor

from django.core.management import call_command
from django.db import connection
from django.test import RequestFactory
from shop.accounts import Account, deposit
from shop.checkout import pay
from shop.webhooks import webhook


def request():
    body = {"id": "evt_7", "account": 1, "amount": 5}
    return RequestFactory().post("/", body, "application/json", HTTP_IDEMPOTENCY_KEY="k1")


def accounts():
    deposit(1, 5, "k1")


def webhooks():
    assert webhook(request()).status_code == 200


def checkout():
    assert pay(request(), 1).status_code == 201


def die_in(call):
    def die_after_update(execute, sql, *arguments):
        result = execute(sql, *arguments)
        if sql.startswith('UPDATE "shop_account"'):
            signal.raise_signal(signal.SIGKILL)
        return result

    call_command("migrate", run_syncdb=True, verbosity=0)
    Account.objects.create(pk=1)
    with connection.execute_wrapper(die_after_update):
        call()


def burst(call):
    with ThreadPoolExecutor(30) as pool:
        list(pool.map(lambda _: call(), range(30)))
    print("balance", Account.objects.get().balance)
