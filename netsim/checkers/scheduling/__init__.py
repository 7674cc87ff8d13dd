"""Checkers for fairness, placement, quotas, deadlines, pauses, schedules, rollouts and circuit breakers."""
