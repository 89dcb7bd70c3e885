"""Releases the first lock of the process before its write has committed, and prints the outcome."""

import json
import sys

import django
from django.conf import settings
from django.db import connection, models, transaction

import lessor

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()


class Row(models.Model):  # noqa: DJ008
    class Meta:
        app_label = "shop"


with connection.schema_editor() as editor:
    editor.create_model(Row)

with lessor.connect(sys.argv[1]) as client, transaction.atomic():
    (lock := client.lock("x")).acquire()
    Row.objects.create()
    try:
        lock.release()
    except lessor.LockMisused:
        print(json.dumps("LockMisused"))
    else:
        print(json.dumps("released"))
