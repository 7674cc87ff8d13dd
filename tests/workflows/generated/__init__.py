"""Generated workflow programs, each checked against an independent oracle.

A seed also selects a mode of the workflow cache: on, with evictions at random times, or with forced replays.
Some programs share their cluster with other programs and with hostile workflows. Each must still behave as the oracle
predicts for it alone.

| Module | Subject |
|---|---|
| `statements.py` | The statements of a workflow's body, and their Python source |
| `schemas.py` | The types that a program passes around, and the changes that a deploy makes to them |
| `program.py` | A whole program: its workflows, and what clients, operators and faults do to them |
| `generator.py` | Turns a seed into a program |
| `outside.py` | The external system that programs call, and the record of what their bodies saw |
| `oracle.py`, `branches.py`, `inbox.py`, `timeline.py` | Run a program on plain asyncio, without Quorate |
| `system.py` | Runs the same source on a simulated cluster, through the public API, and injects the faults |
| `application.py`, `messages.py` | Play the releases, the operator and the clients of one program on that cluster |
| `hostile.py` | The workflows that misbehave beside the programs |
| `observation.py`, `comparison.py` | List the differences between the two runs |
| `retries.py` | Retries a program at any moment, and checks that no effect is repeated or lost |
| `ledgers.py` | Generates sagas, fails each at every call, and checks an external ledger after the retries |
| `features.py` | Counts the pairs of features that have taken effect in the same run |
| `shrinker.py` | Reduces a failing program to a short one |
| `campaign.py` | Checks a range of seeds, for the tests and the command |

To cover a new feature, add a class to `statements.py`, a rule to `generator.py`, and the feature's documented behaviour
to `oracle.py`. Name it in `features.py`, and call `World.note` where it takes effect. The shrinker needs no change.
If a combination has no single right outcome, call `World.reject` in the oracle, and the generator draws another
program. Never make the comparison tolerate it.
"""
