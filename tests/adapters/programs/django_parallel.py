"""Two workers of Django's test runner, set up as documented, hold the same name at the same time."""

import multiprocessing
import os
import sys

import django
from django.conf import settings
from django.test import TestCase
from django.test.runner import DiscoverRunner

import lessor
from lessor.adapters.django import locked_transaction

multiprocessing.set_start_method("fork")
both_hold = multiprocessing.Barrier(2)
settings.configure(
    INSTALLED_APPS=["lessor.adapters.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    LESSOR={"ENDPOINTS": lessor.embedded().endpoints},
)
django.setup()


class First(TestCase):
    def setUp(self):
        self.enterContext(self.settings(LESSOR=settings.LESSOR | {"NAMESPACE": f"test-{os.getpid()}"}))

    def test_lock(self):
        with locked_transaction("x", timeout=0):
            both_hold.wait(60)


class Second(First):
    pass


sys.exit(DiscoverRunner(parallel=2).run_tests(["__main__"]))
