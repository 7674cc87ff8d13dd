"""In-memory records of recent activity: task statistics, incidents, and the timeline of elections and restarts."""
