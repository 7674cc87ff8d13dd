"""The table of transactional submissions. `quorate.client.transactional.rows` describes its columns."""

from django.db import models

from quorate.client.transactional.table import ID_INDEX_NAME, TABLE_NAME


class Submission(models.Model):
    ordinal = models.BigAutoField(primary_key=True)
    id = models.CharField(max_length=100)
    handler = models.TextField()
    target = models.TextField()
    stream = models.CharField(max_length=32)
    body = models.TextField()
    size_bytes = models.BigIntegerField()
    created_ms = models.BigIntegerField()
    state = models.CharField(max_length=16)
    due_ms = models.BigIntegerField()
    claim = models.CharField(max_length=16)
    sent_ms = models.BigIntegerField()
    attempts = models.IntegerField()
    task = models.CharField(max_length=100)
    error = models.TextField()

    class Meta:
        """The table is private, so it has no permissions."""

        db_table = TABLE_NAME
        default_permissions = ()
        constraints = (models.UniqueConstraint(fields=["id"], name=ID_INDEX_NAME),)
        indexes = (
            models.Index(fields=["state", "ordinal"], name="quorate_submission_state"),
            models.Index(fields=["stream", "state", "ordinal"], name="quorate_submission_stream"),
        )
