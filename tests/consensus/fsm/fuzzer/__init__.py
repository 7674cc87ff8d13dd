"""A fuzzer for the state machine alone. Run it with `python -m tests.consensus.fsm.fuzzer`.

Clients, operators and peers send any command to any of a few tasks, keys, locks and schedules, and a command may arrive
late. Each seed enables a subset of the features and shrinks some constants (swarm testing, Groce et al. 2012). The
rules in `netsim/rules` judge every step, and `runs.py` adds the checks that need a second state machine.

To add a feature, write an `@action` in the module of its subject. A new task option belongs in `tasks.new_task`.
"""

from tests.consensus.fsm.fuzzer import blobs, coordination, rollouts, settings  # noqa: F401 - they and their imports define actions
from tests.consensus.fsm.fuzzer.fuzzer import Fuzzer, generate_log

__all__ = ["Fuzzer", "generate_log"]
