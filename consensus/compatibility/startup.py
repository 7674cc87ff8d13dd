"""Verify that this build can continue from a data directory, before a peer opens it.

Invariants:

- This module only reads, so the previous build can still use a directory that was rejected.
- A directory that another build or interpreter has written is replayed in full on a scratch state machine, and compared
  with every stored digest. A large one that this build has written is not replayed twice: the peer verifies the last
  digest during its ordinary replay (see `replica/digests.py`).
- Only the build that wrote the history may repair it. Another build must be able to read all of it.
- An undecodable entry that is not known to be committed does not prevent startup if a leader can still replace it.
"""

from collections.abc import Callable

from quorate.consensus.admin.undecodable import find_decoding_error
from quorate.consensus.compatibility.schemas import find_schema_difference, fingerprint_schemas
from quorate.consensus.fsm import SnapshotRestore, StateMachine
from quorate.consensus.islands import offline_log, outbox
from quorate.consensus.protocol.codec import DECODE_ERRORS
from quorate.consensus.protocol.config import MIB
from quorate.consensus.protocol.ports import Disk
from quorate.consensus.raft.core.identity import DiskIdentity, WriterBuild, read_identity
from quorate.consensus.raft.core.log import REGULAR, check_entry_type
from quorate.consensus.raft.core.recovery import DataDirContents, MissingSnapshotError, read_data_dir
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.replica.digests import DigestRecorder, ReplayError, compare_digests
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.storage.snapshot import InvalidSnapshotError, read_snapshot, snapshot_name
from quorate.consensus.storage.wal_recovery import CorruptWalError

ALWAYS_REPLAYED_BYTES = MIB
"""Replaying this much data takes about a tenth of a second, so it is verified in advance whichever build wrote it."""


class IncompatibleDataDirError(Exception):
    """This build would lose or change data if it continued from the data directory."""


def describe_writer(settings: PeerSettings) -> WriterBuild:
    return WriterBuild(settings.build, settings.runtime, fingerprint_schemas())


def verify_data_dir(
    disk: Disk, settings: PeerSettings, *, is_recovery: bool = False, verify_history: Callable[[], str] = str
) -> DataDirContents | None:
    """Verify a data directory, and return its contents for `Peer.open`, or None if it is empty.

    Args:
        disk: The data directory.
        settings: The settings of the peer that owns it.
        is_recovery: Whether a forced recovery is about to commit all entries in the log.
        verify_history: Reads the history, and returns why it cannot, or "". It is called only after a change of build.

    Raises:
        IncompatibleDataDirError: This build cannot continue from the directory. `Raft.open` lists the other errors.
    """
    identity = read_identity(disk, settings.group_name, settings.me)
    if identity is None:
        return None
    is_same_build = identity.writer == describe_writer(settings)
    try:
        contents = read_data_dir(disk, identity, fresh=False)
    except (CorruptWalError, MissingSnapshotError) as error:
        if identity.writer.build in ("", settings.build):
            raise
        advice = _advise(identity, settings, "a file is damaged or has an unsupported format")
        raise IncompatibleDataDirError(f"{advice}. If that build fails as well: {error}") from error
    try:
        _check_schemas(identity, contents)
        _check_island_files(disk)
        if is_recovery or not is_same_build or _count_replayed_bytes(contents) <= ALWAYS_REPLAYED_BYTES:
            _replay(_load_snapshot(disk, contents), contents, settings.levels)
        voters = contents.open_log(identity, RaftState(), settings.segment_bytes).config.voters
        if is_recovery or voters.keys() == {settings.me}:
            _check_tail(contents)
        if not is_same_build and (problem := verify_history()):
            advice = _advise(identity, settings, "it cannot read the task history")
            raise IncompatibleDataDirError(f"{advice}. If that build cannot read or repair it either: {problem}")
    except ReplayError as error:
        raise IncompatibleDataDirError(_advise(identity, settings, str(error))) from error
    return contents


def _advise(identity: DiskIdentity, settings: PeerSettings, reason: str) -> str:
    own = describe_writer(settings)
    writer = identity.writer
    advice = "Install that build again, or see" if writer != own else "See"
    return (
        f"{own.label} cannot use this data directory, because {reason}. The directory was written by {writer.label}. "
        f"{advice} `quorate docs operations/upgrades`"
    )


def _check_schemas(identity: DiskIdentity, contents: DataDirContents) -> None:
    if contents.snapshot is None and not contents.log.entries:
        return  # A build that the cluster never admitted must not bind the directory to its schemas.
    difference = find_schema_difference(identity.writer.schemas)
    if difference:
        last_index = contents.log.tail.last_index
        raise ReplayError(f"it is incompatible with the build that reached log index {last_index}: {difference}")


def _check_island_files(disk: Disk) -> None:
    """Reject a file that is intact but undecodable, which the peer would otherwise discard as corrupt."""
    for name in disk.names():
        try:
            if name.startswith(offline_log.PREFIX):
                list(offline_log.read_records(disk.read(name)))
            elif name.startswith(outbox.PREFIX) and not name.endswith(".tmp"):
                outbox.check_format(disk.read(name))
            elif name in (outbox.LAST, outbox.SENT):
                int(disk.read(name))
        except DECODE_ERRORS as error:
            raise ReplayError(f"it cannot decode the file {name} ({error})") from error


def _count_replayed_bytes(contents: DataDirContents) -> int:
    entries = contents.log.entries
    return contents.snapshot_bytes + sum(len(entry) for entry, index, _ in entries if index > contents.covered_index)


def _load_snapshot(disk: Disk, contents: DataDirContents) -> StateMachine:
    if contents.snapshot is None:
        return StateMachine()
    index = contents.snapshot.index
    restore = SnapshotRestore()
    try:
        for chunk in read_snapshot(disk, snapshot_name(index)):
            restore.feed(chunk)
        return restore.finish()
    except InvalidSnapshotError as error:
        raise ReplayError(f"it cannot load the snapshot at log index {index} ({error})") from error


def _replay(machine: StateMachine, contents: DataDirContents, levels: tuple[int, int]) -> None:
    """Apply the committed entries after the snapshot, and compare the state with each stored digest."""
    oldest, newest = levels
    recorder = DigestRecorder(machine.index)
    stored = {digest.upto: digest for digest in contents.log.digests}
    for entry, index, term in contents.log.entries:
        if index <= contents.covered_index:
            continue
        if index > contents.log.commit_index or machine.level > newest:
            break
        try:
            check_entry_type(entry)
            if entry[:1] == REGULAR:
                recorder.on_applied(machine, machine.apply(index, term, entry[1:]))
        except Exception as error:  # The state machine of a faulty build can raise anything.
            action = "decode" if find_decoding_error(entry) else "apply"
            raise ReplayError(f"it cannot {action} the committed entry at log index {index} ({error!r})") from error
        if index in stored and machine.level <= newest:
            compare_digests(stored[index], recorder.take(machine))
    if machine.index and not oldest <= machine.level <= newest:
        age = "old" if machine.level > newest else "new"
        raise ReplayError(
            f"it is too {age}: it supports feature levels {oldest} to {newest}, but the cluster is at level "
            f"{machine.level} at log index {machine.index}"
        )


def _check_tail(contents: DataDirContents) -> None:
    """Check the entries after the commit index, all of which the only voter of a cluster will commit."""
    committed = max(contents.log.commit_index, contents.covered_index)
    for entry, index, _ in contents.log.entries:
        error = find_decoding_error(entry) if index > committed else ""
        if error:
            raise ReplayError(f"it cannot decode the entry at log index {index}, which it would commit ({error})")
