"""Bugs made on purpose, in memory, and the proof that each is noticed.

Law: a mistake somebody could make, not sabotage; its name says what the broken program does. A check that stays green
while its promise is broken checks nothing.
"""

from tests.mutation.mutants.registry import MUTANTS, Mutant
from tests.mutation.mutants.runner import MutantResult, catch, search_all

__all__ = ["MUTANTS", "Mutant", "MutantResult", "catch", "search_all"]
