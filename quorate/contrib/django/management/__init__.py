"""Django finds the management commands of the app here."""
