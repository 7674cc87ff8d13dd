"""What parties agree on beside tasks: who holds a lock, who leads, who is there. `DESIGN.md` beside this file."""
