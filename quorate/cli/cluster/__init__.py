"""Commands that run, inspect and operate peers and the cluster."""
