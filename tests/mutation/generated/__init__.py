"""Mutation testing of the Raft package with generated mutants (`make mutate-raft`).

mutmut generates the mutations. Its own runner is not used, because it skips properties and derives module names from
file paths, whereas `consensus/raft` is imported as `quorate.consensus.raft`. Mutants exist only in the memory of a
forked process, so the working tree never changes.
"""
