"""Settings for property tests."""

from hypothesis import settings


def examples(count: int) -> int:
    """Return `count` examples, or proportionally fewer if the active Hypothesis profile is the quick one."""
    return min(count, count * settings().max_examples // settings.get_profile("repeatable").max_examples)
