"""HTTP handlers for `/v1/tasks`, and the conversion of task records to responses."""
