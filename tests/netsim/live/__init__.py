"""Tests of the tools that inject faults into real clusters, and of the checks on the data that they record."""
