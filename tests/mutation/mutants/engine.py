"""Inject a deliberate bug into PySyncObj's own code."""

import inspect

import pysyncobj.syncobj

from quorate.consensus.raft.core import pysyncobj_adapter
from tests.mutation.patch import Patcher


def mutate_pysyncobj(patch: Patcher, replacements: dict[str, str]) -> None:
    """Make new peers run a copy of PySyncObj in which expressions are replaced. Each must occur exactly once."""
    source = inspect.getsource(pysyncobj.syncobj)
    for old, new in replacements.items():
        if source.count(old) != 1:
            raise AttributeError(f"PySyncObj has {source.count(old)} occurrences of {old!r}; update the mutant")
        source = source.replace(old, new)
    code = compile(source, "<mutated pysyncobj>", "exec")
    patch.setattr(pysyncobj_adapter, "audited_code", lambda: code)
