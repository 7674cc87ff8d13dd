"""Unit tests of the live chaos components, and tests of its checks on tampered evidence."""
