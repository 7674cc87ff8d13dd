"""The record types that make up the replicated state, and their in-memory indexes."""
