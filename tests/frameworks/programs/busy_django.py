"""A site with the manual's views for Django. Run as a script, it creates its database."""

import runpy

import django
import shop
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db.backends.signals import connection_created
from django.http import HttpResponse
from django.urls import path

import lessor

printed = runpy.run_path("settings.py", {"INSTALLED_APPS": ["shop"]})
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}},
    MIDDLEWARE=["shop.middleware.RetryLater"],
    LOGGING_CONFIG=None,
    **{name: value for name, value in printed.items() if name.isupper()},
)
django.setup()

import views  # noqa: E402 - these need the settings
from shop import accounts, async_checkout, checkout, credits, webhooks  # noqa: A004, E402
from shop.models import Account  # noqa: E402


def work_in_updates(execute, sql, *arguments):
    if sql.startswith('UPDATE "shop_account"'):
        shop.work()
    return execute(sql, *arguments)


def watch_updates(connection, **_):
    connection.execute_wrappers.insert(0, work_in_updates)


def deposit(_):
    accounts.deposit(1, 5, "k1")
    return HttpResponse()


def earn(request):
    request.user = Account.objects.get()
    return credits.earn(request)


def search(_):
    with lessor.rate_limit("search", 1, per="1h", timeout=0):
        return HttpResponse()


connection_created.connect(watch_updates)
urlpatterns = [
    path("free", lambda _: HttpResponse()),
    path("deposit", deposit),
    path("earn", earn),
    path("webhook", webhooks.webhook),
    path("pay", checkout.pay, {"account_id": 1}),
    path("pay-async", async_checkout.pay_async, {"account_id": 1}),
    path("cart", views.checkout, {"cart_id": 1}),
    path("search", search),
]

if __name__ == "__main__":
    call_command("migrate", run_syncdb=True, verbosity=0)
    Account.objects.create(pk=1)
else:
    wsgi, asgi = get_wsgi_application(), get_asgi_application()
    shop.report_ready()
