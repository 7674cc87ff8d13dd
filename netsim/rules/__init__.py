"""The rules that the replicated state machine must follow, whatever commands it receives.

The rules read nothing but the log, so the fuzzer in `tests/consensus/fsm/fuzzer` and the simulator check the same ones.
They keep a model of what a user has been told, and require three things:

- A command is rejected if, and only if, one of its documented conditions holds.
- Every change to a task has a cause: a command, a timer or the end of another task.
- Once the state machine reports no pending work, every cause has had its effect.

Begin with `rule.py` for the form of a rule, and `model.py` for what the rules remember.
"""

from quorate.netsim.rules.machine import CheckedMachine

__all__ = ["CheckedMachine"]
