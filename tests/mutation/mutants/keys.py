"""Deliberate bugs in the idempotency keys that are only in the history."""

from collections.abc import Callable

from msgspec.structs import replace

from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.idempotency import apply_once
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Command, Done, IdempotentCommand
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


def trust_outdated_key_lookup(patch: Patcher) -> None:
    """Apply a command although its proposer looked for the key before the first request was applied."""

    def mutated(store: Store, wrapper: IdempotentCommand, apply_command: Callable[[Store, Command], Done]) -> Done:
        return apply_once(store, replace(wrapper, lookup_index=store.now.index), apply_command)

    patch.setattr(dispatch, "apply_once", mutated)
