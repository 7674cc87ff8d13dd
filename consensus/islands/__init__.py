"""Accept and run tasks in a minority partition (an island), and reconcile afterwards. See `DESIGN.md`."""
