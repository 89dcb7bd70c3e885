"""Runs the documented examples of locked transactions."""

import re
import signal

import pytest

from ..support.children import read_program
from .recipe import SOON_S, VICTIM_TTL_S, start_django_project, with_ttl

DJANGO_MODELS = """
from django.db import models

class Account(models.Model):
    balance = models.IntegerField(default=0)
"""
DJANGO_RUN = """
from concurrent.futures import ThreadPoolExecutor
from django.core.management import call_command
from shop.accounts import Account, deposit

call_command("migrate", run_syncdb=True, verbosity=0)
Account.objects.create(pk=1)
list(ThreadPoolExecutor(4).map(deposit, [1] * 20, [5] * 20, range(20)))
print("balance", Account.objects.get().balance)

from django.test import RequestFactory
from shop.checkout import pay

for amount in (30, 30, 40):
    reply = pay(RequestFactory().post("/", {"amount": amount}, "application/json", HTTP_IDEMPOTENCY_KEY="k1"), 1)
    print(reply.status_code, reply.content.decode())
"""
DJANGO_EARN = """
from django.core.management import call_command
from django.test import RequestFactory
from shop.credits import earn
from shop.models import Account

call_command("migrate", run_syncdb=True, verbosity=0)
Account.objects.create(pk=1)
Account.is_authenticated = True
requests = [RequestFactory().post("/") for _ in range(2)]
for request in requests:  # both have loaded the user before either has the lock
    request.user = Account.objects.get()
for request in requests:
    earn(request)
print("credits", Account.objects.get().credits)
"""
SQLALCHEMY_RUN = read_program(__file__, "run_sqlalchemy.py")


def outlast_stalls(site):
    """Raise the examples' timeouts, because these tests do not retry. test_busy_sites.py runs them as printed."""
    for path in site.folder.rglob("*.py"):
        path.write_text(re.sub(r'(timeout=|TIMEOUT": )\d+', r"\g<1>60", path.read_text()))


def run(site, command, *variables):
    outlast_stalls(site)
    site.commands.append(command)
    process = site.start(command, *variables)
    assert process.wait(SOON_S) == 0, site.read_output(process)
    return site.read_output(process)


@pytest.fixture
def django_site(recipe):
    site = recipe("shop/accounts.py")
    start_django_project(site)
    with (site.folder / "site_of_the_shop/settings.py").open("a") as settings:
        settings.write(f'INSTALLED_APPS = ["shop"]\n{(site.folder / "settings.py").read_text()}')
    site.write("site_of_the_shop/urls.py", "urlpatterns = []")
    site.write("shop/models.py", DJANGO_MODELS)
    return site


@pytest.mark.slow
def test_the_django_examples_lose_no_deposit_and_repeat_no_payment(django_site):
    site = django_site
    site.write("shop/payments.py", "def charge(account_id, amount, *, idempotency_key): ...")
    site.write("run.py", DJANGO_RUN)
    url = site.client._config.endpoints[0].replace("tcp:", "lessor:") + "/shop"
    expected = "balance 100\n" + '201 {"balance": "70"}\n' * 2 + "422"
    assert expected in run(site, "python manage.py shell -c 'import run'", {"LESSOR_ENDPOINTS": url})
    assert {event.namespace for event in site.client.events(since=0).events if event.kind == "granted"} == {"shop"}


@pytest.mark.slow
def test_the_django_example_loses_no_update_of_the_current_user(django_site):
    django_site.write("shop/models.py", DJANGO_MODELS.replace("balance", "credits"))
    django_site.write("run.py", DJANGO_EARN)
    assert "credits 2\n" in run(django_site, "python manage.py shell -c 'import run'")


ENQUEUE = """
import lessor
from django.db import transaction
from django.tasks import task
from shop.imports import import_day, queue_import
from shop.models import Account

@task
def import_atomically(day):
    with transaction.atomic():
        import_day.call(day)

try:
    with transaction.atomic():  # as under ATOMIC_REQUESTS
        Account.objects.create()
        import_day.enqueue("2027-01-30")
except lessor.LockMisused:
    print("refused", Account.objects.count())
with transaction.atomic():
    Account.objects.create()
    status = import_atomically.enqueue("2027-01-30").status
print(status, Account.objects.all().delete()[0])
with transaction.atomic():
    queue_import("2027-01-31")
print("imported", Account.objects.count())
"""


@pytest.mark.slow
def test_the_django_task_is_refused_unless_it_is_enqueued_after_the_commit(django_site):
    site = django_site
    site.write("shop/__init__.py", "")
    site.write(
        "shop/orders.py", "from .models import Account\ndef import_orders(day): Account.objects.create(balance=0)"
    )
    site.write("run.py", ENQUEUE)
    run(site, "python manage.py migrate --run-syncdb")
    output = run(site, "python manage.py shell -c 'import run'")
    assert "refused 0\n" in output, "the caller must not take its own writes for committed"
    assert "FAILED 1\n" in output, "a failure that spares the caller's writes concerns only the task"
    assert "imported 1\n" in output


def run_victim(site, file_name, command):
    """Run a program that is killed in the middle of an example's work."""
    as_printed = (site.folder / file_name).read_text()
    site.write(file_name, with_ttl(as_printed, VICTIM_TTL_S))
    outlast_stalls(site)
    site.commands.append(command)
    victim = site.start(command)
    assert victim.wait(SOON_S) == -signal.SIGKILL, site.read_output(victim)
    site.write(file_name, as_printed)


@pytest.mark.deep
@pytest.mark.parametrize(("module", "balance"), [("accounts", 150), ("webhooks", 5), ("checkout", -5)])
def test_a_burst_in_django_finishes_after_a_killed_worker(django_site, module, balance):
    site = django_site
    site.write("shop/payments.py", "def charge(account_id, amount, *, idempotency_key): ...")
    site.write("run.py", read_program(__file__, "django_burst.py"))
    run_victim(site, f"shop/{module}.py", f"python manage.py shell -c 'import run; run.die_in(run.{module})'")
    assert f"balance {balance}\n" in run(site, f"python manage.py shell -c 'import run; run.burst(run.{module})'")


@pytest.mark.deep
def test_a_burst_in_sqlalchemy_finishes_after_a_killed_worker(recipe):
    site = recipe("bank_api.py")
    engine = "create_async_engine('sqlite+aiosqlite:///bank.sqlite3')"
    site.write("database.py", f"from sqlalchemy.ext.asyncio import create_async_engine\nengine = {engine}")
    site.write("run.py", read_program(__file__, "sqlalchemy_burst.py"))
    run_victim(site, "bank_api.py", "python run.py die")
    assert "balance 300\n" in run(site, "python run.py burst")


@pytest.mark.slow
def test_the_documented_django_tests_pass(django_site):
    assert "Ran 2 tests" in run(django_site, "python manage.py test shop")


@pytest.mark.deep
def test_marks_outlive_the_rollback_of_a_test_case(django_site):
    django_site.write("shop/tests.py", (django_site.folder / "shop/tests.py").read_text().replace("{uuid4()}", "all"))
    outlast_stalls(django_site)
    django_site.commands.append(command := "python manage.py test shop")
    process = django_site.start(command)
    assert process.wait(SOON_S) == 1
    assert "AssertionError: 0 != 5" in django_site.read_output(process)


@pytest.mark.deep
def test_the_documented_sqlalchemy_test_passes(recipe):
    site = recipe("bank.py")
    site.write("test_bank.py", read_program(__file__, "bank_check.py"))
    assert "1 passed" in run(site, "python -m pytest test_bank.py")


def test_the_sqlalchemy_example_loses_no_deposit(recipe):
    site = recipe("bank.py")
    site.write("run.py", SQLALCHEMY_RUN)
    assert run(site, "python run.py") == "balance 100\n"


@pytest.mark.slow
def test_the_fastapi_example_commits_before_it_responds(recipe):
    site = recipe("bank_api.py")
    engine = "create_async_engine('sqlite+aiosqlite:///bank.sqlite3')"
    site.write("database.py", f"from sqlalchemy.ext.asyncio import create_async_engine\nengine = {engine}")
    site.write("run.py", read_program(__file__, "run_fastapi_transaction.py"))
    assert run(site, "python run.py") == "200 balance 5\n"
