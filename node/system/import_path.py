"""Keep a peer and all its workers on one release of the application.

Many deployment tools unpack each release in a new directory, and then switch a symbolic link such as `current`. A
process that imported through that link would combine the modules that it has loaded with those of the next release.
"""

import functools
import os


@functools.cache
def pin_import_entry(entry: str) -> str:
    """Return the directory that an entry of `sys.path` named when this process first asked for it."""
    # Other entries follow the working directory, or are the markers of import hooks.
    return os.path.realpath(entry) if os.path.isabs(entry) else entry
