"""The same tasks for each system. The workers import these modules, so they contain nothing else."""
