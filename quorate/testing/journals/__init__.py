"""Save the journals of workflows, and check new code against them."""
