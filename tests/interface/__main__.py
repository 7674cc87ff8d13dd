"""Record the HTTP interface of a release: `python -m tests.interface x.y.z`."""

import argparse

from tests.interface.document import record

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("release")
record(parser.parse_args().release)
