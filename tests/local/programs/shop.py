"""A Django and Celery application whose counter is protected by nothing but the lock."""

from pathlib import Path

from celery import Celery
from django.conf import settings
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

import lessor

settings.configure(
    ROOT_URLCONF=__name__,
    SECRET_KEY="test",
    DEBUG=True,
    INSTALLED_APPS=["lessor.adapters.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}},
    LESSOR={"SESSION_TIMEOUT": 60},
)
application = get_wsgi_application()
folders = dict.fromkeys(("data_folder_in", "data_folder_out", "control_folder"), "broker")
app = Celery(broker="filesystem://", broker_transport_options=folders | {"polling_interval": 0.05})
app.conf.worker_prefetch_multiplier = 0


@app.task
def deposit():
    from lessor.adapters.django import locked_transaction

    with lessor.lock("ledger", ttl=60) as lease:
        ledger = Path("ledger").read_text()  # not in SQLite, which would serialize the updates by itself
        with locked_transaction("account"):  # its fence rejects tokens that start over
            Path("ledger").write_text(f"{ledger}{lease.token}\n")


def view(request):
    deposit()
    return HttpResponse()


urlpatterns = [path("", view)]

if __name__ == "__main__":
    call_command("migrate")
    for _ in range(40):  # before the worker starts, because this broker exposes half-written messages
        app.send_task("shop.deposit")
