"""Tests of generating, loading, running and shrinking scenarios."""
