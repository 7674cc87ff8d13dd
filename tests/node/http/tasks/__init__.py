"""Tests of the task endpoints."""
