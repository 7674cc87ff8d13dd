"""Simulated clients of locks, semaphores, elections, barriers, votes and counters."""
