"""Tests of the history's archives, retention and purges."""
