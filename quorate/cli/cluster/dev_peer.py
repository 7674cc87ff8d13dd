"""The peer process that `quorate dev` starts. It builds its configuration from its arguments instead of a file."""

import argparse
import contextlib
import os
import sys
import threading
import time
from pathlib import Path

from quorate.cli.cluster.dev import DEFAULT_PORT, HOST, PEER
from quorate.cli.common.errors import ExitCode
from quorate.cli.common.output import warn
from quorate.consensus.protocol.config import TimeoutsConfig
from quorate.node.admin.http_client import send_request
from quorate.node.config import Address, ClusterConfig, PeerConfig
from quorate.node.process import StartupError, run
from quorate.node.system.host import WorkersConfig
from quorate.node.system.logs import DEFAULT_LOGGING, configure_logging

TIMEOUTS = TimeoutsConfig(heartbeat_ms=50, election_min_ms=200, election_max_ms=400, shutdown_s=2.0)
"""Short timeouts make reloads quick. A single peer cannot lose an election."""
WORKERS = WorkersConfig(cached_workflows=0)
"""A replay follows every wait, so that the cache cannot hide a workflow that is not deterministic."""
POLL_INTERVAL_S = 0.05
CHECKS_MODULE = "quorate.node.workflows.development"
"""It is loaded last, so that its middleware runs inside that of the application."""


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("data", type=Path)
    parser.add_argument("port", type=int)
    parser.add_argument("modules", nargs="+")
    parser.add_argument("--path", action="append", default=[])
    parser.add_argument("--placeholder", type=int, required=True, help="descriptor of a socket that holds the port")
    arguments = parser.parse_args()

    sys.path[:0] = arguments.path
    peer = PeerConfig(PEER, arguments.data, http=Address(HOST, arguments.port))
    modules = (*arguments.modules, CHECKS_MODULE)
    config = ClusterConfig(cluster=PEER, peers=(peer,), modules=modules, timeouts=TIMEOUTS, workers=WORKERS)
    configure_logging(DEFAULT_LOGGING)
    threading.Thread(target=_announce_when_ready, args=(arguments.port,), daemon=True).start()
    try:
        # No quorum depends on this peer, and a request that is sent during a reload must see the new handlers.
        return run(config, PEER, require_worker=True, on_loaded=lambda: os.close(arguments.placeholder))
    except StartupError as error:
        warn(f"Error: {error}")
        return ExitCode.REJECTED


def _announce_when_ready(port: int) -> None:
    while True:
        with contextlib.suppress(OSError):
            if send_request(Address(HOST, port), None, "GET", "/readyz", timeout_s=5).status == 200:
                break
        time.sleep(POLL_INTERVAL_S)
    hint = "" if port == DEFAULT_PORT else f" Clients need QUORATE_ENDPOINTS={HOST}:{port}."
    warn(f"Ready at http://{HOST}:{port}. Watching for changes; press Ctrl-C to stop.{hint}")
    warn(f"Dashboard: http://{HOST}:{port}/ui")


if __name__ == "__main__":
    sys.exit(main())
