"""A comparison of Quorate with Celery and Dramatiq. Run it with `make bench-rivals`."""
