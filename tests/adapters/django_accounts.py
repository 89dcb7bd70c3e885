"""Django's ORM on the table of accounts that every test database has."""

from functools import cache

from django.apps.registry import Apps
from django.db import models


@cache
def _define_model():
    """A model needs Django's settings, which the first test makes. Its own registry keeps it out of the migrations."""

    class Account(models.Model):  # noqa: DJ008
        id = models.IntegerField(primary_key=True)
        balance = models.IntegerField()

        class Meta:
            apps = Apps()
            app_label = "shop"
            db_table = "account"

    return Account


def accounts(alias=None):
    return _define_model().objects.using(alias)


def add(alias):
    accounts(alias).filter(pk=1).update(balance=models.F("balance") + 1)
