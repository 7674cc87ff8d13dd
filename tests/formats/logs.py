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
from quorate.scheduling.model.journal import Restart, WorkflowStatus
from tests.consensus.fsm.fuzzer import generate_log
from tests.consensus.fsm.harness import LogHarness, id_of, new
from tests.consensus.fsm.workflows.workflow_harness import DECLARED, SESSION_TTL_MS, WorkflowHarness

STEPS = 300
SEEDS = range(200)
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
    scripted = _script_rare_tables()
    yield "scripted", scripted
    uncovered = TABLES_AND_COMMANDS - find_coverage(scripted.entries)
    for seed in SEEDS:
        log = _NewCluster()
        added = uncovered & find_coverage(generate_log(seed, STEPS, log).entries)
        if added:
            yield f"random-{seed}", log
        uncovered -= added
        if not uncovered:
            return
    raise LookupError(f"no log covers {sorted(uncovered)}; add them to the fuzzer or to the scripted log")


class _NewCluster(WorkflowHarness):
    """A log that has no sessions yet, and that sets its feature level with a command, so that a replay does too."""

    def __init__(self) -> None:
        LogHarness.__init__(self, OLDEST)
        self.done(commands.RaiseLevel(NEWEST))


def _script_rare_tables() -> LogHarness:
    """Return a log that ends with a half-restored journal, a backlog of signals and a staged task."""
    log = _NewCluster()
    peer = commands.PeerDescriptor("", 10, ("flow", "h"), declared=DECLARED)
    log.done(commands.OpenSession("a", 1, SESSION_TTL_MS, peer, b"k" * 16), "a")

    log.start(1)
    log.signal(1, b"1" * PART_BYTES)
    log.raise_error(1)
    log.wait(2 * RECENT_MS)
    log.done(log.restore_commands(log.row(1))[0])

    log.start(2)
    for _ in range(2 * FIRST_PAGE_SIGNALS):
        log.signal(2, b"1")
    log.end(2, Restart(WorkflowStatus(1), b"{}"))

    log.submit(new(3))
    log.done(commands.StageBatch(id_of(3), log.claim(3), commands.StageTasks((new(4),), log.machine.index)))
    return log
