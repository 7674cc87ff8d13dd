"""The shape of the replicated records: which tables there are, and of which fields each record is made.

Law: peers whose shapes are equal reckon the same hash from the same state. A version that knows more tables or fields
has another shape, reckons other hashes, and is not compared with this one.
"""

from functools import cache
from hashlib import blake2b

import msgspec

from quorate.consensus.levels import NEWEST, structs_in
from quorate.consensus.machine.tables import Tables

SHAPE_BYTES = 4


@cache
def of_records() -> bytes:
    """`SHAPE_BYTES` long. Of names alone: a schema would also differ with docstrings, Python and msgspec."""
    said = [
        (table.name, sorted(kind.__struct_fields__ for kind in structs_in(table.kind, NEWEST)))
        for table in Tables().all()
    ]
    return blake2b(msgspec.json.encode(said), digest_size=SHAPE_BYTES).digest()
