"""Transactional submissions: tasks and signals that are rows in a transaction of the application's SQL database.

A relay delivers the committed rows to the cluster. The Django and SQLAlchemy integrations only
provide the connections and tell the relay about commits. See `quorate docs guide/transactions`.
"""
