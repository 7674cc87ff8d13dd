"""Tests of the endpoints for schedules and other resources."""
