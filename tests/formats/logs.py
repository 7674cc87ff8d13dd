"""Generates the golden logs, and replays them.

Invariant: every command succeeds in some log, and every table has a record at the end of some log.
"""

from collections.abc import Iterable, Iterator

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.codec import read_command, read_entry
from quorate.consensus.fsm.history.archive import PART_BYTES, RECENT_MS
from quorate.consensus.fsm.workflows.backlogs import FIRST_PAGE_SIGNALS
from quorate.consensus.protocol import commands
from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.consensus.replica.digests import hash_output
from quorate.conversion.blobs import identify
from quorate.scheduling.model.journal import Restart, WorkflowStatus
from tests.consensus.fsm.harness import LogHarness, encode, id_of, new
from tests.consensus.fsm.traffic.generator import Traffic
from tests.consensus.fsm.workflows.workflow_harness import DECLARED, SESSION_TTL_MS, WorkflowHarness

STEPS = 300
SEEDS = range(200)
BLOB_CONTENT = b'"a large value"'
TABLES_AND_COMMANDS = frozenset([*StateMachine()._store.tables, *(kind.__name__ for kind in commands.Command.__args__)])


class RecordedLog(msgspec.Struct, frozen=True, array_like=True):
    """Log entries, with the hash of the state after each and the hash of its output."""

    entries: list[bytes]
    hashes: list[bytes]
    outputs: list[bytes]

    @staticmethod
    def of(entries: list[bytes]) -> "RecordedLog":
        replayed = list(replay(entries))
        return RecordedLog(entries, [state for state, _ in replayed], [output for _, output in replayed])

    def find_divergence(self) -> str | None:
        """Describe the first entry at which this version differs from the recording one."""
        for position, (state, output) in enumerate(replay(self.entries)):
            if (state, output) != (self.hashes[position], self.outputs[position]):
                subject = "the state differs" if state != self.hashes[position] else "the replies or events differ"
                names = list(_name_commands(self.entries[position]).values())
                return f"{subject} at entry {position + 1}, which has {names}"
        return None


def replay(entries: Iterable[bytes], level: int = OLDEST) -> Iterator[tuple[bytes, bytes]]:
    """Apply entries to a new state machine. After each, yield the hashes of the state and output, as a peer checks."""
    machine = LogHarness(level).machine
    for index, entry in enumerate(entries, 1):
        applied = machine.apply(index, 1, entry)
        yield machine.state_hash, hash_output(applied)


def find_coverage(entries: list[bytes]) -> set[str]:
    """Return the names of the commands that succeed in a log, and of the tables that have records at its end."""
    machine, covered = StateMachine(), set()
    for index, entry in enumerate(entries, 1):
        names = _name_commands(entry)
        for peer, incarnation, number, outcome in machine.apply(index, 1, entry).results:
            if isinstance(outcome, commands.Done):
                covered.add(names[peer, incarnation, number])
    return covered | {name for name, table in machine._store.tables.items() if table.records}


def _name_commands(data: bytes) -> dict[tuple[str, int, int], str]:
    entry = read_entry(data)
    if entry is None:  # The entry of a recovery has no commands.
        return {}
    return {(op.peer, op.incarnation, op.number): type(read_command(op.command)).__name__ for op in entry.ops}


def generate_logs() -> Iterator[tuple[str, LogHarness]]:
    """Yield a scripted log, and then each random log that covers a further table or command."""
    scripted = _script_rare_commands()
    yield "scripted", scripted
    uncovered = TABLES_AND_COMMANDS - find_coverage(scripted.entries)
    for seed in SEEDS:
        traffic = Traffic(seed, has_workflows=True)
        traffic.log = _NewCluster()
        for _ in range(STEPS):
            traffic.step()
        added = uncovered & find_coverage(traffic.log.entries)
        if added:
            yield f"traffic-{seed}", traffic.log
        uncovered -= added
        if not uncovered:
            return
    raise LookupError(f"no log covers {sorted(uncovered)}; add them to the random traffic or to the scripted log")


class _NewCluster(WorkflowHarness):
    """A log that has no sessions yet, and that sets its feature level with a command, so that a replay does too."""

    def __init__(self) -> None:
        LogHarness.__init__(self, OLDEST)
        self.done(commands.RaiseLevel(NEWEST))


def _script_rare_commands() -> LogHarness:
    """Return a log of what the random traffic produces seldom or never."""
    log = _NewCluster()
    _script_shards(log)
    _script_join_tokens(log)
    _script_erasure(log)
    _script_archives(log)
    _script_blobs(log)
    _script_workflows(log)
    _script_backlog(log)
    _script_choices(log)
    _script_staging(log)
    return log


def _script_shards(log: LogHarness) -> None:
    peer = commands.PeerDescriptor("", 10, ("flow", "h"), declared=DECLARED)
    shard = commands.ShardIdentity("office", "office", "1" * 32)
    log.done(commands.OpenSession("a", 1, SESSION_TTL_MS, peer, b"k" * 16, shard), "a")
    log.done(commands.ActivateShard())
    log.done(commands.TransferNamespace("till", "north", log.machine.index))
    owner, group = commands.OwnerRecord("till", "south", 2), commands.ShardGroup("south", "2" * 32)
    log.done(commands.RecordOwners((owner,), (group,)))


def _script_join_tokens(log: LogHarness) -> None:
    digest = b"s" * 32
    log.done(commands.CreateJoinToken("redeemed", digest, 2, 60_000, "voter", "admin"))
    log.done(commands.Join("redeemed", digest, b"j" * 32, "d"))
    log.done(commands.CreateJoinToken("revoked", digest, 1, 60_000, "nonvoter"))
    log.done(commands.RevokeJoinToken("revoked"))


def _script_erasure(log: LogHarness) -> None:
    log.done(commands.StartErasure())
    log.done(commands.ReportErasure("a", "disk-a", log.machine.erasure_index, ("a", "b")))


def _script_archives(log: WorkflowHarness) -> None:
    """Retry a workflow whose journal has left the state, and leave the journal of another half restored."""
    for number, size_bytes in ((5, 1), (6, PART_BYTES)):
        log.start(number)
        log.signal(number, b"1" * size_bytes)
        log.raise_error(number)
    log.wait(2 * RECENT_MS)
    log.retry_from_history(5)
    log.done(log.restore_commands(log.row(6))[0])


def _script_choices(log: WorkflowHarness) -> None:
    """Retry a workflow from its failure, with a child that needs this choice, and then from the start."""
    log.start(21)
    log.call(21, new(22, handler="flow"))
    log.claim(22)
    log.raise_error(22, after_error=("notify",))
    log.raise_error(21)
    log.done(commands.RetryTask(id_of(21), choice="failure", ended_by=log.machine.end_seq))
    log.claim(21)
    log.signal(21)
    log.raise_error(21)
    log.done(commands.RetryTask(id_of(21), choice="start"))


def _script_staging(log: WorkflowHarness) -> None:
    """Stage a batch in an attempt that commits, in one that fails and in one that is still running."""
    for number in (31, 33, 35):
        log.submit(new(number))
        batch = commands.StageTasks((new(number + 1, key=f"staged-{number}"),), log.machine.index)
        log.done(commands.StageBatch(id_of(number), log.claim(number), batch))
    log.succeed(31)
    log.fail(33)


def _script_blobs(log: LogHarness) -> None:
    blob = identify("default", BLOB_CONTENT)
    log.done(commands.AddBlobs("a", "disk-a", (blob,), {"a": "disk-a", "b": "disk-b"}))
    log.done(commands.ReportBlobs("b", "disk-b", {blob: True}))
    log.submit(new(1, args=_encode_reference(blob)))
    log.run(1)


def _encode_reference(blob: str) -> bytes:
    return msgspec.json.encode([{"$quorate": "blob", "id": blob}])


def _script_workflows(log: WorkflowHarness) -> None:
    """Leave a workflow asleep with unread signals, and a failed one whose child has still to clean up."""
    log.start(2)
    log.suspend(2)
    for number in range(5):
        signal = commands.SendSignal(id_of(2), "deposit", b"100")
        log.done(commands.IdempotentCommand(f"deposit-{number}", encode(signal), lookup_index=log.machine.index))
    log.start(3)
    log.call(3, new(4, handler="flow"))
    log.claim(4)
    log.suspend(4)
    log.raise_error(3)


def _script_backlog(log: WorkflowHarness) -> None:
    """Leave a restarted workflow with more unread signals than its new journal begins with."""
    log.start(7)
    for _ in range(2 * FIRST_PAGE_SIGNALS):
        log.signal(7, b"1")
    log.end(7, Restart(WorkflowStatus(1), b"{}"))
