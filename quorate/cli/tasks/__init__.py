"""Commands that submit, inspect and control tasks."""
