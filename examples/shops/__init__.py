"""Two shops keep taking orders while their link to the head office is down. Each site is a shard of three peers."""
