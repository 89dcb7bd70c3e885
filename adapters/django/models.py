"""The fence table as a model, so that Django's test runner empties it between tests. Only the guard writes to it."""

from typing import Any

from django.db import models

from ...fencing.gate import NAME_BYTES_MAX
from ...fencing.sql import TABLE


class NameField(models.TextField):
    """Text, except on MariaDB, where the column is binary."""

    def from_db_value(self, value: str | bytes, *_: Any) -> str:
        return value.decode() if isinstance(value, bytes) else value

    def db_type(self, connection: Any) -> str:
        return f"varbinary({NAME_BYTES_MAX})" if connection.vendor == "mysql" else "text"


class Fence(models.Model):
    name = NameField(primary_key=True)
    token = models.BigIntegerField()

    class Meta:  # noqa: D106
        db_table = TABLE
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.name}: {self.token}"
