"""An endless stream with a lock in its generator, as the client guide advises under WSGI."""

import gc

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import StreamingHttpResponse
from django.urls import path
from flask import Flask

import lessor

gc.disable()  # a collection would close an abandoned generator by chance


def rows():
    with lessor.lock("export", timeout=40):
        while True:
            yield "row\n"


flask_app = Flask(__name__)
flask_app.get("/")(rows)

urlpatterns = [path("", lambda _: StreamingHttpResponse(rows()))]
settings.configure(ROOT_URLCONF=__name__)
django_app = get_wsgi_application()
