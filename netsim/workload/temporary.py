"""The operations that start, stop and kill a worker (a temporary peer). The key is the worker's name."""

from quorate.netsim.workload.base import SimClient
from quorate.netsim.world.temporary import WorkerService

OPERATIONS = {
    "start_worker": WorkerService.start,
    "stop_worker": WorkerService.stop,
    "kill_worker": WorkerService.kill,
}


class WorkerOperator(SimClient):
    def start(self) -> None:
        OPERATIONS[self.operation.do](self.world.workers[self.key])
