"""A support agent with parallel tools and a human approval. See README.md."""
