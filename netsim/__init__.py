"""Deterministic simulation of whole Quorate clusters under injected faults.

Time, the network, disks and handlers are simulated. The peers are the production `Peer` objects, driven through the
same ports that `node` implements.

Invariants:
- A run depends only on its scenario and seed.
- This package never imports `node`, and no production code depends on it.
"""
