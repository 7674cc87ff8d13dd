"""The data that a chaos test on real processes collects, and the checks that examine it."""
