"""Indexes the names in byte order on PostgreSQL, whose primary key follows the database's collation."""

from typing import Any

from django.db import migrations


def create_index(_: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor == "postgresql":
        schema_editor.execute(
            "CREATE INDEX IF NOT EXISTS lessor_fencing_paths ON lessor_fencing (name text_pattern_ops)"
        )


class Migration(migrations.Migration):
    dependencies = (("lessor", "0001_initial"),)

    operations = (migrations.RunPython(create_index, migrations.RunPython.noop, atomic=False),)
