"""The messages and the shared memory through which a peer and its workers communicate."""
