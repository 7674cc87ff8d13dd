"""The async methods for each API resource. After changing one, run `python tools/generate_blocking_client.py`."""
