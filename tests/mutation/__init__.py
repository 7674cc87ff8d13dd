"""Mutation tests: deliberate bugs (`mutants`) and the scripted simulations that expose them (`scenarios`)."""
