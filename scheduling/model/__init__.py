"""The data model: tasks, options, states, handlers, groups, staged side effects, IDs and timestamps."""
