"""The handling of requests that concern other shards: forwarding them, merging lists and reporting status."""
