"""A simulated client that downloads a backup slowly, so that the cluster changes in the meantime."""

from quorate.netsim.scenario.operations import BackupParams
from quorate.netsim.workload.base import SimClient
from quorate.netsim.world.backups import BackupDownload
from quorate.netsim.world.cluster import ObservedBackup

DOWNLOADING = "backups are still being downloaded"


class BackupClient(SimClient):
    _has_stalled = False

    def start(self) -> None:
        if host := self.pick_host():
            self.world.record("control", host.id, do="backup", key="")
            self.shared.pending[DOWNLOADING] += 1
            BackupDownload(self.world, host, self._draw_pause_s, self._on_end)

    def _draw_pause_s(self) -> float:
        params = self.operation.params_as(BackupParams)
        pause_s = 2 * params.chunk_s * self.rng.random() if self._has_stalled else params.stall_s
        self._has_stalled = True
        return pause_s if self.shared.is_running else 0.0

    def _on_end(self, backup: ObservedBackup | None) -> None:
        self.shared.pending[DOWNLOADING] -= 1
        if backup is not None:
            self.world.record("backup_failed" if backup.error else "backup_done", backup.peer, index=backup.index)
