"""Send the exception of a task to its caller, with its classes and its plain attributes."""
