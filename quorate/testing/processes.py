"""Run real peers as child processes, as the examples do. This module is experimental."""

from quorate.netsim.live.network.ports import free_ports
from quorate.platforms.launcher import ProcessLauncher, peer_command, python_path, remove_attempt_failures

__all__ = ["ProcessLauncher", "free_ports", "peer_command", "python_path", "remove_attempt_failures"]
