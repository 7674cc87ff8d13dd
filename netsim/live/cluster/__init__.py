"""Start, find, query and monitor the real peer processes of a live run."""
