"""Mutants: deliberate bugs that are patched into the code in memory to prove that the checks detect them.

Each mutant is a plausible programming mistake, and its name describes what the broken code does.
"""

from tests.mutation.mutants.registry import MUTANTS, Mutant
from tests.mutation.mutants.runner import MutantResult, catch, search_all

__all__ = ["MUTANTS", "Mutant", "MutantResult", "catch", "search_all"]
