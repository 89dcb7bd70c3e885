"""The fence table as a model, so that Django's test runner empties it between tests. Only the guard writes to it."""

from typing import Any

from django.db import models
from django.db.models.signals import pre_save

from ...core.text import printable
from ...fencing.gate import NAME_BYTES_MAX
from ...fencing.sql import TABLE


class NameField(models.TextField):
    """Text, except on MariaDB, where the column is binary."""

    def from_db_value(self, value: str | bytes, *_: Any) -> str:
        return value.decode() if isinstance(value, bytes) else value

    def db_type(self, connection: Any) -> str:
        return f"varbinary({NAME_BYTES_MAX})" if connection.vendor == "mysql" else "text"


class _TokenField(models.BigIntegerField):
    """Left out of fixtures, since a token means nothing to another cluster. Migrations see a plain integer."""

    def __init__(self) -> None:
        super().__init__(serialize=False)

    def deconstruct(self) -> tuple[str, str, list[Any], dict[str, Any]]:
        return self.name, "django.db.models.BigIntegerField", [], {}

    def clone(self) -> Any:
        return models.BigIntegerField()


class Fence(models.Model):
    name = NameField(primary_key=True)
    token = _TokenField()

    class Meta:  # noqa: D106
        db_table = TABLE
        default_permissions = ()

    def __str__(self) -> str:
        return f"{printable(self.name)}: {self.token}"


def _ignore_fixture_row(*, instance: Any, raw: bool, using: str, **_: object) -> None:
    """Keep `loaddata` from raising or lowering a fence.

    A signal cannot cancel the save, so this turns it into one that leaves the floor row as it is.
    """
    if raw:
        has_floor = Fence.objects.using(using).filter(name="").exists()
        instance.name, instance.token = "", models.F("token") if has_floor else 0


pre_save.connect(_ignore_fixture_row, sender=Fence)
