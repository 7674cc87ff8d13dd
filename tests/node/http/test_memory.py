"""The types of requests do the decoder no harm."""

import os
import subprocess
import sys

PROGRAM = """
import msgspec
from quorate.node.http import model

for kind in vars(model).values():
    if isinstance(kind, msgspec.StructMeta):
        for field in msgspec.structs.fields(kind):
            msgspec.json.Decoder(field.type)
"""


def test_decoders_of_requests_are_freed_without_damage_to_the_heap() -> None:
    """Before 0.23, msgspec took the pattern of a text that may also be a list for the type of the list's items. On
    Python 3.12 and 3.13 whatever had imported a peer ended in "double free or corruption"."""
    checking = {**os.environ, "PYTHONMALLOC": "debug"}
    ran = subprocess.run([sys.executable, "-c", PROGRAM], env=checking, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
