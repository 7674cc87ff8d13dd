"""The status and the listings that cover all shards."""
