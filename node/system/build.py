"""Identify the build of Quorate that this process runs.

A version number does not identify the code, because a patched package can keep its number. A build is therefore named
by the version and a digest of the installed modules, as in `0.1.0+3f9a1c0b7d2e`.

Invariants:

- The same modules have the same digest on every host and Python version, whether they are in a wheel or a checkout.
- `BUILD` is computed at import, so it still names the running code after another build has been installed over it.
"""

import platform
from collections.abc import Iterator
from importlib.metadata import version
from importlib.resources import files
from importlib.resources.abc import Traversable

import msgspec
from xxhash import xxh3_64

DIGEST_LENGTH = 12
DOCUMENTATION = "share"
"""The directory of a wheel that has the pages and their examples, which are not modules of the package."""


def digest_modules(package: Traversable) -> str:
    """Return a hexadecimal digest of the names and contents of all modules in a package."""
    digest = xxh3_64()
    for name, module in _find_modules(package, ""):
        source = module.read_bytes().replace(b"\r\n", b"\n")  # Git can convert the line endings of a checkout.
        digest.update(f"{name} {len(source)}\n".encode())
        digest.update(source)
    return digest.hexdigest()[:DIGEST_LENGTH]


def _find_modules(directory: Traversable, prefix: str) -> Iterator[tuple[str, Traversable]]:
    """Yield the modules in a fixed order. An installation without sources has `.pyc` files in their place."""
    for child in sorted(directory.iterdir(), key=lambda child: child.name):
        if child.name.startswith(".") or child.name == "__pycache__" or prefix + child.name == DOCUMENTATION:
            continue
        if child.name.endswith((".py", ".pyc")):
            yield prefix + child.name, child
        elif child.is_dir():
            yield from _find_modules(child, f"{prefix}{child.name}/")


BUILD = f"{version('quorate')}+{digest_modules(files('quorate'))}"
"""The version and the digest of the running code. Compare builds only for equality."""
RUNTIME = f"Python {platform.python_version()}, msgspec {msgspec.__version__}"
