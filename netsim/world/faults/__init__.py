"""Fault injection, with one class for each kind of fault.

Invariants:
- Injecting a fault returns a function that ends it. The effect of overlapping faults lasts until all of them have
  ended.
- Each fault has its own random number generator, derived from its time, kind and targets.
"""
