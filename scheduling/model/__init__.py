"""The data model: tasks, options, states, handlers, staged side effects, IDs and timestamps."""
