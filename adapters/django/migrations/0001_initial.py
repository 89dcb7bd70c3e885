"""Creates the fence table, unless the project already has one from `SqlGuard.create_table`."""

from typing import Any

from django.db import migrations, models

from ..models import NameField


def create_table(apps: Any, schema_editor: Any) -> None:
    model = apps.get_model("lessor", "Fence")
    if "lessor_fencing" not in schema_editor.connection.introspection.table_names():
        schema_editor.create_model(model)
        # The floor row, which the first transactions would otherwise compete to add.
        schema_editor.execute("INSERT INTO lessor_fencing (name, token) VALUES ('', 0)")


class Migration(migrations.Migration):
    initial = True

    operations = (
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.CreateModel(
                    "Fence",
                    [("name", NameField(primary_key=True, serialize=False)), ("token", models.BigIntegerField())],
                    options={"db_table": "lessor_fencing", "default_permissions": ()},
                )
            ]
        ),
        # Migrating backwards keeps the table, because dropping it would let former holders write again.
        migrations.RunPython(create_table, migrations.RunPython.noop, atomic=False),
    )
