"""The version of the installed Quorate distribution."""

from importlib.metadata import version

VERSION = version("quorate")
