"""Create the table of transactional submissions."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            name="Submission",
            fields=[
                ("ordinal", models.BigAutoField(primary_key=True, serialize=False)),
                ("id", models.CharField(max_length=100)),
                ("handler", models.TextField()),
                ("target", models.TextField()),
                ("stream", models.CharField(max_length=32)),
                ("body", models.TextField()),
                ("size_bytes", models.BigIntegerField()),
                ("created_ms", models.BigIntegerField()),
                ("state", models.CharField(max_length=16)),
                ("due_ms", models.BigIntegerField()),
                ("claim", models.CharField(max_length=16)),
                ("sent_ms", models.BigIntegerField()),
                ("attempts", models.IntegerField()),
                ("task", models.CharField(max_length=100)),
                ("error", models.TextField()),
            ],
            options={
                "db_table": "quorate_submission",
                "default_permissions": (),
                "constraints": [models.UniqueConstraint(fields=["id"], name="quorate_submission_id")],
                "indexes": [
                    models.Index(fields=["state", "ordinal"], name="quorate_submission_state"),
                    models.Index(fields=["stream", "state", "ordinal"], name="quorate_submission_stream"),
                ],
            },
        ),
    )
