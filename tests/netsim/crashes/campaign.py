"""Run many crash, bit-flip and truncation trials on the files of one peer in a three-peer cluster.

Invariants:
- Each trial seeds its random number generator with its own name, so the name in a failure message is enough to
  reproduce it.
- After a crash, the peer starts, keeps all flushed data and restores a state that the cluster really had.
- Corruption either causes a specific startup error, affects no acknowledged data, or is detected and recovered from
  other files.
- Some trials also restart the peer in the running cluster, and all replicas must converge.
"""

from collections.abc import Callable

import msgspec

from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.clock import SeededEntropy
from tests.netsim.crashes.corruption import CorruptedFiles, flip_bit, truncate
from tests.netsim.crashes.directory import CrashDirectory
from tests.netsim.crashes.disk import RecordedBatch, crash, pick_survival_rates
from tests.netsim.crashes.recorder import DiskRecorder
from tests.netsim.crashes.recovery import (
    CHECK,
    RECOVERY_ERRORS,
    RecoveredState,
    count_surviving_records,
    count_surviving_wal_records,
    open_peer,
    recover_state,
    verify_startup,
)

STATES_PER_RECORDING = 1_000
FAULTS_PER_RECORDING = 10
OFFLINE_TRIALS_PER_CLUSTER_TRIAL = 50
"""How many corruption trials only run recovery on the files, per trial that restarts a peer in a cluster."""
KILL_PROBABILITY = 0.2
"""Probability that a crash is a process kill rather than a power loss."""
CLEAN_STOP_PROBABILITY = 0.5
"""Probability that corruption is applied after a complete flush rather than after a crash."""


_Trial = Callable[[SeededEntropy], None]
_Corruptor = Callable[[dict[str, bytes], SeededEntropy], CorruptedFiles]


class CorruptionCounts(msgspec.Struct):
    """Outcome counts for one kind of corruption."""

    rejected: int = 0
    harmless: int = 0
    recovered: int = 0
    """Trials in which the peer detected the corruption and recovered from its other files."""
    repaired: int = 0
    """Trials in which the peer restarted with corrupted files in a running cluster, and all replicas converged."""


class CrashReport(msgspec.Struct):
    """Outcome counts for a whole series of crash and corruption trials."""

    states: int = 0
    kills: int = 0
    with_unflushed_records: int = 0
    """Number of simulated crashes after which some records had survived although they were never flushed."""
    starts: int = 0
    """Number of times that a peer crashed in a running cluster and was verified to have recovered its data."""
    flips: CorruptionCounts = msgspec.field(default_factory=CorruptionCounts)
    truncations: CorruptionCounts = msgspec.field(default_factory=CorruptionCounts)

    def lines(self) -> list[str]:
        lines = [
            (
                f"crash states: {self.states} ({self.kills} process kills, {self.with_unflushed_records} with "
                "unflushed records), no data lost"
            ),
            f"crashes in running clusters: {self.starts}, no data lost, all replicas converged",
        ]
        for name, counts in (("flipped bits", self.flips), ("truncations", self.truncations)):
            total = counts.rejected + counts.harmless + counts.recovered
            lines.append(
                f"{name}: {total} ({counts.rejected} rejected at startup, {counts.harmless} "
                f"harmless, {counts.recovered} recovered, 0 undetected); {counts.repaired} more in "
                "running clusters, all repaired"
            )
        return lines


def campaign(states: int, flips: int, truncations: int, seed: int) -> CrashReport:
    """Run the given numbers of crash, bit-flip and truncation trials.

    Raises:
        Violation: A trial broke an invariant. The message identifies the trial.
    """
    report = CrashReport()
    recordings = max(1, -(-states // STATES_PER_RECORDING))
    for number in range(recordings):
        recorder = DiskRecorder(seed * 1_000 + number)
        recorder.run(FAULTS_PER_RECORDING)
        _TrialRunner(recorder, report, seed * 1_000 + number).run(
            *(_share_of(total, number, recordings) for total in (states, flips, truncations))
        )
        report.starts += recorder.starts
    return report


def _share_of(total: int, number: int, parts: int) -> int:
    return total * (number + 1) // parts - total * number // parts


class _TrialRunner:
    """Runs crash and corruption trials on the disk writes that were recorded during one simulation."""

    def __init__(self, recorder: DiskRecorder, report: CrashReport, seed: int) -> None:
        self._recorder = recorder
        self._report = report
        self._seed = seed
        self._batches = recorder.recorded_batches()
        self._multi_op_batches = [(peer, batch) for peer, batch in self._batches if len(batch.ops) > 1]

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

    def _run_trial(self, name: str, trial: _Trial) -> None:
        try:
            trial(SeededEntropy(f"{self._seed} {name}"))
        except (Violation, *RECOVERY_ERRORS) as error:
            raise Violation(
                CHECK, f"the trial '{name}' failed on the disk writes recorded with seed {self._seed}: {error}"
            ) from error

    def _pick_batch(self, rng: SeededEntropy) -> tuple[PeerId, RecordedBatch]:
        """Pick a random recorded batch of disk operations for a trial.

        Batches with several operations (startup, WAL rotation, snapshots) are rare, so they get extra weight.
        """
        batches = self._multi_op_batches if rng.with_probability(0.5) else self._batches
        return batches[rng.below(len(batches))]

    # --- crash states

    def _crash_trial(self, rng: SeededEntropy) -> None:
        peer, batch = self._pick_batch(rng)
        files, by_kill = _files_after_crash(batch, rng)
        number = self._verify_recovery(peer, batch, files)
        self._report.states += 1
        self._report.kills += by_kill
        self._report.with_unflushed_records += number > 0

    def _verify_recovery(self, peer: PeerId, batch: RecordedBatch, files: dict[str, bytes]) -> int:
        settings = self._recorder.world.settings_of(peer)
        recovered = recover_state(files, settings)
        number = count_surviving_records(recovered, batch.log, batch.unacked_records, batch.directory.durable())
        if number is None:
            raise Violation(
                CHECK,
                (
                    f"peer {peer} lost flushed data in a simulated crash; recovery found only this state: "
                    f"{_describe(recovered)}"
                ),
            )
        verify_startup(files, settings, recovered, self._recorder.hashes)
        return number

    # --- corruption

    def _bit_flip_trial(self, rng: SeededEntropy) -> None:
        self._corruption_trial(rng, self._report.flips, flip_bit)

    def _truncation_trial(self, rng: SeededEntropy) -> None:
        self._corruption_trial(rng, self._report.truncations, truncate)

    def _corruption_trial(self, rng: SeededEntropy, counts: CorruptionCounts, corrupt: _Corruptor) -> None:
        peer, batch = self._pick_batch(rng)
        files = (
            _files_after_clean_stop(batch)
            if rng.with_probability(CLEAN_STOP_PROBABILITY)
            else _files_after_crash(batch, rng)[0]
        )
        if not any(files.values()):
            files = _files_after_clean_stop(batch)
        corrupted = corrupt(files, rng)
        settings = self._recorder.world.settings_of(peer)
        before = recover_state(files, settings)
        try:
            after = recover_state(corrupted.files, settings)
            _, _, recovery = open_peer(corrupted.files, settings)
        except RECOVERY_ERRORS:
            counts.rejected += 1
            return
        if after == before:
            counts.harmless += 1
            verify_startup(corrupted.files, settings, after, self._recorder.hashes)
        elif after.has_same_log(before):
            if after.snapshot == before.snapshot:
                counts.harmless += 1  # Only entries covered by the snapshot were lost, as in compaction.
            elif recovery.warning:
                counts.recovered += 1
            else:
                raise Violation(
                    CHECK,
                    (
                        f"the peer recovered from a corrupted file ({corrupted.description}) but did not warn "
                        "about the corruption"
                    ),
                )
            verify_startup(corrupted.files, settings, after, self._recorder.hashes)
        else:
            self._check_missing_records(corrupted, batch, after, counts)

    def _check_missing_records(
        self, corrupted: CorruptedFiles, batch: RecordedBatch, after: RecoveredState, counts: CorruptionCounts
    ) -> None:
        """Check a trial in which recovery found fewer WAL records in the corrupted files than in the intact ones."""
        if count_surviving_wal_records(after, batch.log, batch.unacked_records) is not None:
            counts.harmless += 1  # The missing records were never acknowledged.
            return
        raise Violation(
            CHECK,
            (
                f"recovery did not detect a corrupted file ({corrupted.description}) and returned the wrong "
                f"state: {_describe(after)}"
            ),
        )

    # --- trials in the running cluster

    def _flip_in_cluster(self, rng: SeededEntropy) -> None:
        self._restart_with_corruption(rng, self._report.flips, flip_bit)

    def _truncation_in_cluster(self, rng: SeededEntropy) -> None:
        self._restart_with_corruption(rng, self._report.truncations, truncate)

    def _restart_with_corruption(self, rng: SeededEntropy, counts: CorruptionCounts, corrupt: _Corruptor) -> None:
        recorder = self._recorder
        peer = recorder.world.ids[rng.below(len(recorder.world.ids))]
        corrupted = corrupt(recorder.flushed_files(peer), rng)
        recorder.restart_with_files(peer, corrupted.files)
        counts.repaired += 1


def _files_after_crash(batch: RecordedBatch, rng: SeededEntropy) -> tuple[dict[str, bytes], bool]:
    directory = batch.directory.copy()
    crash(directory, batch.ops, rng)
    if rng.with_probability(KILL_PROBABILITY):
        return directory.visible(), True
    keep, keep_names = pick_survival_rates(rng)
    return directory.lose_power(rng, keep, keep_names), False


def _files_after_clean_stop(batch: RecordedBatch) -> dict[str, bytes]:
    directory: CrashDirectory = batch.directory.copy()
    directory.execute(batch.ops)
    directory.finish_batch()
    return directory.visible()


def _describe(recovered: RecoveredState) -> str:
    last = recovered.entries[-1][1] if recovered.entries else recovered.base[0]
    return (
        f"term {recovered.term}, vote {recovered.vote}, entries {recovered.base[0] + 1} to {last}, snapshot "
        f"{recovered.snapshot[0]}"
    )
