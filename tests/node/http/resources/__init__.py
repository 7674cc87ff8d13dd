"""Tests of the endpoints for groups, schedules and other resources."""
