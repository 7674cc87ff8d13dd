"""Request types must not trigger memory errors in msgspec."""

import os
import subprocess
import sys

PROGRAM = """
import importlib, pkgutil
import msgspec
from quorate import api

modules = [importlib.import_module(found.name) for found in pkgutil.iter_modules(api.__path__, "quorate.api.")]
for kind in {kind for module in modules for kind in vars(module).values() if isinstance(kind, type)}:
    if isinstance(kind, msgspec.StructMeta):
        for field in msgspec.structs.fields(kind):
            msgspec.json.Decoder(field.type)
"""


def test_freeing_request_decoders_does_not_corrupt_heap() -> None:
    """Guard against a msgspec bug that was fixed in 0.23.

    For a union of a list and a string with a pattern, msgspec mistook the pattern for the list's item type. On Python
    3.12 and 3.13 the process then exited with "double free or corruption".
    """
    debug_env = {**os.environ, "PYTHONMALLOC": "debug"}
    process = subprocess.run(
        [sys.executable, "-c", PROGRAM], env=debug_env, capture_output=True, text=True, check=False
    )
    assert process.returncode == 0, process.stderr
