"""The tools with which the demos start, freeze and kill real peers.

They are private to Quorate and can change in any release. To test an application, use `quorate.testing` instead.
"""

from quorate.netsim.live.network.ports import free_ports
from quorate.platforms.launcher import ProcessLauncher, peer_command, python_path, remove_attempt_failures

__all__ = ["ProcessLauncher", "free_ports", "peer_command", "python_path", "remove_attempt_failures"]
