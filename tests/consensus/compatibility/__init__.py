"""Tests of the checks that stop an incompatible build."""
