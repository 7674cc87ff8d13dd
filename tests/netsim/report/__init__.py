"""Tests of transcripts and HTML reports."""
