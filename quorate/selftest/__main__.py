"""Print each sample whose stored form has changed, and exit with code 7 if there is one."""

import logging
import sys

logging.disable(logging.WARNING)  # Some samples skip an invalid signal on purpose.

try:
    from quorate.selftest.digests import find_changes

    changes = find_changes()
except MemoryError:
    raise  # The peer then tries again, instead of refusing to start.
except Exception as error:  # noqa: BLE001 - the application's workflows would meet the same error
    changes = [f"the samples raised {error!r}"]
sys.stdout.writelines([f"{change}\n" for change in changes])
sys.exit(7 if changes else 0)
