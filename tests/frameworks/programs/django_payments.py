"""An ASGI site around the Django guide's asynchronous payment. Its provider is slow until a file `let-go` exists."""

import logging
import os
import sys
from pathlib import Path
from types import SimpleNamespace

import django
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.signals import request_finished
from django.urls import path
from waiting import until


def note(event):
    with Path("notes").open("a") as file:
        print(event, file=file)


def charge(*_, **__):
    note("charging")
    until(Path("let-go").exists, "the test lets the charge end")
    if Path("decline").exists():
        Path("decline").unlink()
        raise ValueError("the card was declined")
    return "ch_7"


def blocking_middleware(get_response):
    """Makes Django run the view through `async_to_sync`, whose thread ends with the request."""
    return lambda request: get_response(request)  # noqa: PLW0108 - it must not be a coroutine function


logging.basicConfig()
middleware = [f"{__name__}.blocking_middleware"] if os.environ["MIDDLEWARE"] == "blocking" else []
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    INSTALLED_APPS=["lessor.adapters.django", "shop"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}},
    MIDDLEWARE=[*middleware, "shop.middleware.RetryLater"],
    LOGGING_CONFIG=None,
)
django.setup()
request_finished.connect(lambda **_: note("finished"), weak=False)
sys.modules["shop"].payments = SimpleNamespace(charge=charge)

from shop.async_checkout import pay_async  # noqa: E402 - it needs the settings

urlpatterns = [path("<int:account_id>", pay_async)]
django_app = get_asgi_application()


async def app(scope, receive, send):
    async def receive_and_note():
        message = await receive()
        if message["type"] == "http.disconnect":
            note("hung-up")
        return message

    await django_app(scope, receive_and_note, send)
