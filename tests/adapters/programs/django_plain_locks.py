"""Uses the app only for its LESSOR setting and plain locks, and prints what happens."""

import json
import sys

import django
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import transaction
from django.test import override_settings

import lessor
from lessor.adapters.django import locked_transaction


class Router:
    def allow_migrate(self, db, app_label, **hints):
        return app_label != "lessor"


settings.configure(
    INSTALLED_APPS=["lessor.adapters.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}, "placeholder": {}},
    DATABASE_ROUTERS=[Router()],
    LESSOR={"ENDPOINTS": sys.argv[1], "NAMESPACE": "shop"},
)
django.setup()
with lessor.lock("report") as lease:
    outcome = {"version": django.__version__, "namespace": lease.namespace}
call_command("check", verbosity=0, stdout=sys.stderr)
call_command("migrate", verbosity=0)
with transaction.atomic(), lessor.lock("report"):
    pass
with override_settings(DATABASE_ROUTERS=[]):
    outcome["checks without the router"] = [error.id for error in checks.run_checks()]
try:
    with locked_transaction("report"):
        pass
except ImproperlyConfigured as error:
    outcome["locked transaction"] = str(error)
print(json.dumps(outcome))
