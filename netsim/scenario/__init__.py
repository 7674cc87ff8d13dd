"""The data types that describe a run and its results."""
