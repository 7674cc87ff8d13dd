"""Fault injection, with one function for each kind of fault.

Invariants:
- A fault registers how to undo each change that it makes. The effect of overlapping faults lasts until all of them have
  ended.
- Each fault has its own random number generator, derived from its time, kind and targets.
"""
