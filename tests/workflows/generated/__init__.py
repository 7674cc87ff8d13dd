"""Generated workflow programs, each checked against an independent oracle.

Each program runs three times: with the workflow cache on, with evictions at random times, and with forced replays.

| Module | Subject |
|---|---|
| `statements.py` | The statements of a workflow's body, and their Python source |
| `schemas.py` | The types that a program passes around, and the changes that a deploy makes to them |
| `program.py` | A whole program: its workflows, and what clients, operators and faults do to them |
| `generator.py` | Turns a seed into a program |
| `outside.py` | The external system that programs call, and the record of what their bodies saw |
| `oracle.py`, `branches.py`, `timeline.py` | Run a program on plain asyncio, without Quorate |
| `system.py` | Runs the same source on a simulated cluster, through the public API |
| `observation.py`, `comparison.py` | List the differences between the two runs |
| `updates.py` | Sends signals as updates and with start, and compares their outcomes with the oracle |
| `shrinker.py` | Reduces a failing program to a short one |
| `campaign.py` | Checks a range of seeds, for the tests and the command |

To cover a new feature, add a class to `statements.py`, a rule to `generator.py`, and the feature's documented behaviour
to `oracle.py`. The shrinker needs no change. If a combination has no single right outcome, call `World.reject` in the
oracle, and the generator draws another program. Never make the comparison tolerate it.
"""
