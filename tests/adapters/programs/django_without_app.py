"""Uses locks in a Django project that lacks lessor's app, and prints the outcome of each use."""

import asyncio
import json
import sys
import unittest

import lessor

lessor.configure(sys.argv[1], sys.argv[2])
with lessor.lock("x"):
    outcome = {
        "imported early": [name for name in sys.modules if name.startswith(("django", "lessor.adapters.django"))]
    }

import django  # noqa: E402 - the client exists before Django is set up
from django.conf import settings  # noqa: E402
from django.core.exceptions import ImproperlyConfigured  # noqa: E402
from django.db import connection, models, transaction  # noqa: E402
from django.test import TestCase, override_settings  # noqa: E402


async def do_nothing():
    pass


with lessor.lock("x"):
    assert not settings.configured
settings.configure()
lessor.once("early", keep=60)(lambda: None)()
asyncio.run(lessor.aio.once("early task", keep=60, shield=False)(do_nothing)())
with lessor.lock("x"):  # none of these may freeze the settings
    settings.DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
django.setup()


class Row(models.Model):  # noqa: DJ008
    class Meta:
        app_label = "shop"


with connection.schema_editor() as editor:
    editor.create_model(Row)


def attempt(function):
    try:
        function()
    except (lessor.LockMisused, ImproperlyConfigured) as error:
        return type(error).__name__
    return "works"


def write():
    Row.objects.create()


def write_by_hand():
    (lock := lessor.lock("x")).acquire()
    write()
    lock.release()


USES = {"block": lessor.lock("x")(write), "release": write_by_hand, "once": lessor.once("event", keep=60)(write)}


class Case(TestCase):
    def runTest(self):  # noqa: N802
        outcome["in a test"] = {name: attempt(use) for name, use in USES.items()}


async def lock_in_task():
    async with lessor.aio.lock("x"):
        pass


outcome["in atomic"] = {name: attempt(transaction.atomic(use)) for name, use in USES.items()}
outcome["rows"] = Row.objects.count()
outcome["outside"] = {name: attempt(use) for name, use in USES.items()}
assert unittest.TestSuite([Case()]).run(unittest.TestResult()).wasSuccessful()
with override_settings(LESSOR={"NAMESPACE": "shop"}):
    outcome["setting"] = [attempt(use) for use in (lessor.connect, lambda: asyncio.run(lock_in_task()))]
print(json.dumps(outcome))
