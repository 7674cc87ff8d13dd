"""The data formats of the consensus layer (commands, messages and events) and its I/O interfaces."""
