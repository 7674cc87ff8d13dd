"""The process of a temporary peer, which `quorate worker` starts. See `consensus/admin/temporary_peers.py`."""
