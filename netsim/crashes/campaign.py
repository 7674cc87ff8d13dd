"""Many crash states, flipped bits and truncations on one peer of three, and what became of them.

Laws:
- Each draw has a stream of its own, named by its number: the failure text is enough to repeat it.
- Every crash state keeps what was flushed, is never refused, and opens into the cluster's own state.
- All damage is one of: refused by name; without effect on anything promised; noticed and made good by what else is in
  the folder.
- A part of both goes back into the running cluster, and everybody becomes equal again.
"""

from collections.abc import Callable

import msgspec

from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.crashes.corruption import CorruptedFiles, flip_bit, truncate
from quorate.netsim.crashes.directory import CrashDirectory
from quorate.netsim.crashes.disk import RecordedBatch, crash, pick_survival_rates
from quorate.netsim.crashes.recorder import DiskRecorder
from quorate.netsim.crashes.recovery import (
    CHECK,
    RECOVERY_ERRORS,
    RecoveredState,
    count_surviving_records,
    count_surviving_wal_records,
    open_peer,
    recover_state,
    verify_startup,
)
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.clock import SeededEntropy

STATES_PER_RECORDING = 1_000
FAULTS_PER_RECORDING = 10
OFFLINE_TRIALS_PER_CLUSTER_TRIAL = 50
"""For so many damaged folders one more is given to a peer of the running cluster."""
KILL_PROBABILITY = 0.2
"""Share of the crash states of a killed process, without a loss of power."""
CLEAN_STOP_PROBABILITY = 0.5
"""Share of the damage done after everything was flushed."""


_Trial = Callable[[SeededEntropy], None]
_Corruptor = Callable[[dict[str, bytes], SeededEntropy], CorruptedFiles]


class CorruptionCounts(msgspec.Struct):
    """How often damage of one kind ended in which way."""

    refused: int = 0
    without_effect: int = 0
    made_good: int = 0
    """Noticed, and what else is in the folder stands for it."""
    repaired: int = 0
    """Damage done to a peer of a running cluster, which became equal again."""


class CrashReport(msgspec.Struct):
    states: int = 0
    of_kills: int = 0
    with_open_promises: int = 0
    """Something of the batch in flight was there."""
    starts: int = 0
    """In running clusters, each after a crash of its own, measured the same way and caught up."""
    flips: CorruptionCounts = msgspec.field(default_factory=CorruptionCounts)
    truncations: CorruptionCounts = msgspec.field(default_factory=CorruptionCounts)

    def lines(self) -> list[str]:
        told = [
            f"crash states {self.states} (kills {self.of_kills}), unflushed found in {self.with_open_promises}, lost 0",
            f"crashes in running clusters {self.starts}, each start found what was flushed, all replicas equal",
        ]
        for name, damage in (("flipped bits", self.flips), ("truncations", self.truncations)):
            total = damage.refused + damage.without_effect + damage.made_good
            told.append(
                f"{name} {total}: refused by name {damage.refused}, without effect {damage.without_effect}, "
                f"noticed and made good {damage.made_good}, unnoticed 0; "
                f"{damage.repaired} more in running clusters, all repaired"
            )
        return told


def campaign(states: int, flips: int, truncations: int, seed: int) -> CrashReport:
    """Raises Violation at the first that breaks a law, with what repeats it."""
    table = CrashReport()
    recordings = max(1, -(-states // STATES_PER_RECORDING))
    for number in range(recordings):
        recording = DiskRecorder(seed * 1_000 + number)
        recording.run(FAULTS_PER_RECORDING)
        _TrialRunner(recording, table, seed * 1_000 + number).run(
            *(_share_of(whole, number, recordings) for whole in (states, flips, truncations))
        )
        table.starts += recording.starts
    return table


def _share_of(whole: int, number: int, parts: int) -> int:
    return whole * (number + 1) // parts - whole * number // parts


class _TrialRunner:
    """What is drawn from one recording."""

    def __init__(self, recording: DiskRecorder, table: CrashReport, seed: int) -> None:
        self._recording = recording
        self._report = table
        self._seed = seed
        self._batches = recording.recorded_batches()
        self._multi_op_batches = [(peer, moment) for peer, moment in self._batches if len(moment.ops) > 1]

    def run(self, states: int, flips: int, truncations: int) -> None:
        for number in range(states):
            self._run_trial(f"state {number}", self._crash_trial)
        for number in range(flips):
            self._run_trial(f"flip {number}", self._bit_flip_trial)
        for number in range(truncations):
            self._run_trial(f"truncation {number}", self._truncation_trial)
        for number in range(flips // OFFLINE_TRIALS_PER_CLUSTER_TRIAL):
            self._run_trial(f"flip {number} in the cluster", self._flip_in_cluster)
        for number in range(truncations // OFFLINE_TRIALS_PER_CLUSTER_TRIAL):
            self._run_trial(f"truncation {number} in the cluster", self._truncation_in_cluster)

    def _run_trial(self, name: str, draw: _Trial) -> None:
        try:
            draw(SeededEntropy(f"{self._seed} {name}"))
        except (Violation, *RECOVERY_ERRORS) as error:
            raise Violation(CHECK, f"recording {self._seed}, {name}: {error}") from error

    def _pick_batch(self, chance: SeededEntropy) -> tuple[PeerId, RecordedBatch]:
        """Most batches are one write; the others (starts, rotations, snapshots, removals) are drawn as often."""
        moments = self._multi_op_batches if chance.with_probability(0.5) else self._batches
        return moments[chance.below(len(moments))]

    # --- crash states

    def _crash_trial(self, chance: SeededEntropy) -> None:
        peer, moment = self._pick_batch(chance)
        files, by_kill = _files_after_crash(moment, chance)
        number = self._verify_recovery(peer, moment, files)
        self._report.states += 1
        self._report.of_kills += by_kill
        self._report.with_open_promises += number > 0

    def _verify_recovery(self, peer: PeerId, moment: RecordedBatch, files: dict[str, bytes]) -> int:
        settings = self._recording.world.settings_of(peer)
        found = recover_state(files, settings)
        number = count_surviving_records(found, moment.log, moment.unacked_records, moment.directory.durable())
        if number is None:
            raise Violation(CHECK, f"{peer} does not find what it has flushed: {_describe(found)}")
        verify_startup(files, settings, found, self._recording.hashes)
        return number

    # --- damage

    def _bit_flip_trial(self, chance: SeededEntropy) -> None:
        self._corruption_trial(chance, self._report.flips, flip_bit)

    def _truncation_trial(self, chance: SeededEntropy) -> None:
        self._corruption_trial(chance, self._report.truncations, truncate)

    def _corruption_trial(self, chance: SeededEntropy, counts: CorruptionCounts, strike: _Corruptor) -> None:
        peer, moment = self._pick_batch(chance)
        files = (
            _files_after_clean_stop(moment)
            if chance.with_probability(CLEAN_STOP_PROBABILITY)
            else _files_after_crash(moment, chance)[0]
        )
        if not any(files.values()):
            files = _files_after_clean_stop(moment)
        damaged = strike(files, chance)
        settings = self._recording.world.settings_of(peer)
        before = recover_state(files, settings)
        try:
            after = recover_state(damaged.files, settings)
            _, _, recovery = open_peer(damaged.files, settings)
        except RECOVERY_ERRORS:
            counts.refused += 1
            return
        if after == before:
            counts.without_effect += 1
            verify_startup(damaged.files, settings, after, self._recording.hashes)
        elif after.has_same_log(before):
            if after.snapshot == before.snapshot:
                counts.without_effect += 1  # older entries that the snapshot covers are gone, as after compaction
            elif recovery.warning:
                counts.made_good += 1
            else:
                raise Violation(CHECK, f"{damaged.description}: made good, and nobody is told")
            verify_startup(damaged.files, settings, after, self._recording.hashes)
        else:
            self._check_missing_records(damaged, moment, after, counts)

    def _check_missing_records(
        self, damaged: CorruptedFiles, moment: RecordedBatch, after: RecoveredState, counts: CorruptionCounts
    ) -> None:
        """Fewer promises than before the damage are found."""
        if count_surviving_wal_records(after, moment.log, moment.unacked_records) is not None:
            counts.without_effect += 1  # nobody was told of what is missing
            return
        raise Violation(CHECK, f"{damaged.description}: unnoticed, found {_describe(after)}")

    # --- back into the cluster

    def _flip_in_cluster(self, chance: SeededEntropy) -> None:
        self._restart_with_corruption(chance, self._report.flips, flip_bit)

    def _truncation_in_cluster(self, chance: SeededEntropy) -> None:
        self._restart_with_corruption(chance, self._report.truncations, truncate)

    def _restart_with_corruption(self, chance: SeededEntropy, counts: CorruptionCounts, strike: _Corruptor) -> None:
        recording = self._recording
        peer = recording.world.ids[chance.below(len(recording.world.ids))]
        damaged = strike(recording.flushed_files(peer), chance)
        recording.restart_with_files(peer, damaged.files)
        counts.repaired += 1


def _files_after_crash(moment: RecordedBatch, chance: SeededEntropy) -> tuple[dict[str, bytes], bool]:
    folder = moment.directory.copy()
    crash(folder, moment.ops, chance)
    if chance.with_probability(KILL_PROBABILITY):
        return folder.visible(), True
    keep, keep_names = pick_survival_rates(chance)
    return folder.lose_power(chance, keep, keep_names), False


def _files_after_clean_stop(moment: RecordedBatch) -> dict[str, bytes]:
    folder: CrashDirectory = moment.directory.copy()
    folder.execute(moment.ops)
    folder.finish_batch()
    return folder.visible()


def _describe(found: RecoveredState) -> str:
    last = found.entries[-1][1] if found.entries else found.base[0]
    return f"term {found.term}, vote {found.vote}, entries {found.base[0] + 1} to {last}, snapshot {found.snapshot[0]}"
