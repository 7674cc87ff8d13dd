"""Communication between the shards of a cluster. A shard is an ordinary Raft group; this adds no consensus."""
