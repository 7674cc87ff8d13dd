"""A stand-in for a large application, whose import takes seconds of CPU time and leaves about 100 MB of objects.

The objects are classes, functions and dictionaries, as in a real application. Unlike one large buffer, they are
traversed by the garbage collector, which makes a forked process copy their pages.
"""

from dataclasses import make_dataclass

CLASSES = 7_000
FIELDS = 12

MODELS = [make_dataclass(f"Model{n}", [f"field_{n}_{field}" for field in range(FIELDS)]) for n in range(CLASSES)]
