"""Cron and interval rules, and the policy that selects which due occurrence fires."""
