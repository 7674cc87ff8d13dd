"""Tests of the dashboard in Chromium, against three real peers with TLS."""
