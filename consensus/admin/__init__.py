"""Cluster administration: membership, rolling upgrades, backup and restore."""
