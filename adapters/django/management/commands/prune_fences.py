"""`manage.py prune_fences`: deletes old rows from the fence table."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import DEFAULT_DB_ALIAS, connections

from .....client.errors import LessorError
from .....core import limits
from ...connection import DbApiConnection, guard_for


class Command(BaseCommand):
    help = "Delete old rows from lessor's fence table. This is safe while the application is running."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument(
            "--keep", type=int, default=limits.FENCE_ROWS_KEPT, help="how many rows to keep (default: %(default)s)"
        )
        parser.add_argument("--database", default=DEFAULT_DB_ALIAS, choices=tuple(connections), help="the database")

    def handle(self, *, keep: int, database: str, **_: Any) -> None:
        connection = connections[database]
        autocommit = connection.get_autocommit()
        connection.set_autocommit(False)
        try:
            count = guard_for(connection).prune(DbApiConnection(connection), keep)
        except LessorError as error:
            raise CommandError(error) from error
        finally:
            connection.set_autocommit(autocommit)
        self.stdout.write(f"Deleted {count} fence row{'s' * (count != 1)}.")
