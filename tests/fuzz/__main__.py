"""Run a fuzz target with atheris: `python -m tests.fuzz TARGET [libFuzzer options or input files]`.

The corpus and any failing input are written to `build/fuzz/TARGET`. Pass the path of a failing input to reproduce it.
"""

import os
import random
import sys
from pathlib import Path

import atheris

SEED_INPUTS = 20
MAX_INPUT_BYTES = 1_024


def main(name: str, *options: str) -> None:
    with atheris.instrument_imports(include=["quorate"], exclude=["quorate.netsim"]):
        from tests.fuzz.targets import TARGETS

    if name not in TARGETS:
        sys.exit(f"unknown target {name!r}; expected one of {', '.join(TARGETS)}")
    corpus = Path("build", "fuzz", name, "corpus")
    corpus.mkdir(parents=True, exist_ok=True)
    if not any(corpus.iterdir()):
        for seed in range(SEED_INPUTS):
            (corpus / f"seed-{seed}").write_bytes(random.Random(seed).randbytes(MAX_INPUT_BYTES // 2))
    defaults = [f"-max_len={MAX_INPUT_BYTES}", "-timeout=30", f"-artifact_prefix={corpus.parent}{os.sep}"]
    has_inputs = any(not option.startswith("-") for option in options)
    atheris.Setup([sys.argv[0], *defaults, *options, *([] if has_inputs else [str(corpus)])], TARGETS[name])
    atheris.Fuzz()


if __name__ == "__main__":
    main(*sys.argv[1:] or [""])
