"""`manage.py adopt_fences`: replaces another cluster's tokens in the fence table."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections, transaction
from django.db.models import F, QuerySet

from .....client.errors import LessorError
from .....fencing.driver_errors import is_missing_table
from ....foreign_tokens import replace_foreign_tokens
from ...models import Fence


class Command(BaseCommand):
    help = (
        "Make a database that was used with another lessor cluster, such as a restored dump, accept this cluster's "
        "leases. First stop the programs that use this database with the other cluster."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--database", default=DEFAULT_DB_ALIAS, choices=tuple(connections), help="the database")

    def handle(self, *, database: str, **_: Any) -> None:
        try:
            count = replace_foreign_tokens(_Rows(database))
        except (LessorError, DatabaseError) as error:
            missing = f"the fence table does not exist; run: manage.py migrate --database {database}"
            raise CommandError(missing if is_missing_table(error) else error) from error
        self.stdout.write(f"Adopted {count} fence row{'s' * (count != 1)}.")


class _Rows:
    def __init__(self, database: str) -> None:
        self._database = database
        self._rows = QuerySet(Fence, using=database)

    def transaction(self) -> Any:
        return transaction.atomic(self._database)

    def names_above(self, token: int) -> list[Any]:
        return list(self._rows.filter(token__gt=token).values_list("name", flat=True).iterator())

    def lock(self, names: list[Any]) -> None:
        self._rows.filter(name__in=names).update(token=F("token"))

    def lower(self, names: list[Any], token: int) -> int:
        return int(self._rows.filter(name__in=names, token__gt=token).update(token=token))
