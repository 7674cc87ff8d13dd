"""The module with which the peers load the Flask application."""

from .storefront import app

app.app_context().push()
