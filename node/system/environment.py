"""The environment of the external commands that Quorate starts."""

import os


def environment_without_tokens() -> dict[str, str]:
    """Return this process's environment without `QUORATE_TOKEN` and other `QUORATE_*_TOKEN` variables."""
    return {
        name: value
        for name, value in os.environ.items()
        if not (name.startswith("QUORATE_") and name.endswith("_TOKEN"))
    }
