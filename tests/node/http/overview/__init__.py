"""Tests of statistics, recent failures and health problems."""
