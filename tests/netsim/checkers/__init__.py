"""Tests that checkers accept correct runs and detect injected bugs."""
