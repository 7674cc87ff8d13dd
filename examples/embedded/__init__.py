"""Programs that embed a peer in their own process. See README.md."""
