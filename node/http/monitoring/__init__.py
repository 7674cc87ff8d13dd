"""Recent activity and health: task statistics, the timeline of elections and restarts, and runbooks."""
