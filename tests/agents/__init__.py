"""Tests of Pydantic AI agents in workflows."""
