"""Task statistics, recent failures and health problems, which the dashboard shows on its overview page."""
