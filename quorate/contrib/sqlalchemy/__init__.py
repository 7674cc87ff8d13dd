"""Integration with SQLAlchemy 2. It needs the ``sqlalchemy`` extra."""
