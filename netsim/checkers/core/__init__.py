"""The checker interface, and the observations of peers, disks and clients that all checkers share."""
