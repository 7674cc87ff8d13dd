"""Tests of guarantee 13, which upgrade real peers from one built wheel to another and roll them back."""
