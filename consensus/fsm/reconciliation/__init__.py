"""What the log makes of the deeds of islands (`consensus/islands/DESIGN.md`)."""
