"""The data model: tasks, options, states, handlers, groups, effects, IDs and timestamps."""
