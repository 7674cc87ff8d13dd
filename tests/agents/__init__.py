"""The guide and the example that run a Pydantic AI agent in ordinary steps."""
