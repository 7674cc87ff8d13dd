from billing.tasks import invoices  # noqa: F401
