"""Shortening of untrusted text."""

from quorate.conversion.text import shorten


def test_only_a_shortened_text_ends_with_an_ellipsis() -> None:
    assert [shorten(text, 6) for text in ("abcdef", "abcdefg")] == ["abcdef", "abc..."]
