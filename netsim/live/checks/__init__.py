"""The evidence that a live run collects, and the checks that examine it."""
