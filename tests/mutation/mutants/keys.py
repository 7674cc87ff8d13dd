"""Deliberate bugs in the idempotency keys that are only in the history."""

from quorate.consensus.replica import keys, lookup
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def skip_lookup_of_command_keys(patch: Patcher) -> None:
    """Recognize a repeated signal only while its key is in the replicated state."""
    patch.setattr(keys, "read_key", always(None))


def skip_lookup_of_submission_keys(patch: Patcher) -> None:
    """Recognize a repeated signal with start only while its key is in the replicated state."""
    patch.setattr(lookup, "find_key_uses", always({}))


def skip_lookup_of_updates(patch: Patcher) -> None:
    """Recognize a repeated update only while its outcome is in the replicated state."""
    patch.setattr(keys, "is_repeated", always(False))
