"""Durations, which the public API accepts as seconds or as a `timedelta`."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any, TypeVar

T = TypeVar("T", float, None, float | None)

Duration = float | timedelta


def to_seconds(duration: T | timedelta) -> T | float:
    """Convert a `timedelta` to seconds, and return any other value unchanged."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def convert_durations(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of some options in which every `timedelta` is replaced with seconds."""
    return {name: to_seconds(value) for name, value in options.items()}
