"""The shop's external state: inventory, shipping, reports and the attempt log."""
