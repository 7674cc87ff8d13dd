"""A comparison of Quorate with Celery, Dramatiq, DBOS and Restate. Run it with `make bench-rivals`."""
