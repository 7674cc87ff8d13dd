"""Enter the scopes of the libraries that the application has imported, outside of its own middleware.

Invariants:
- No library is imported that the application has not imported.
- In a test mode, an attempt keeps the open transactions and the application context of the test.
"""

import sys
from contextlib import AsyncExitStack, ExitStack
from typing import Any

from quorate.node.handlers.context import Context


def enter_scopes(stack: ExitStack, context: Context) -> None:
    """Give a synchronous attempt its own SQLAlchemy sessions and Flask application context."""
    if _has_sqlalchemy():
        from quorate.node.invocation.libraries.sqlalchemy_sessions import SessionScope

        stack.enter_context(SessionScope(is_in_test_mode=context.is_in_test_mode))
    _enter_app_context(stack, context)


async def enter_async_scopes(stack: AsyncExitStack[Any], context: Context) -> None:
    """Give an async attempt its own SQLAlchemy sessions and Flask application context, until `stack` exits."""
    if _has_sqlalchemy():
        from quorate.node.invocation.libraries.sqlalchemy_sessions import SessionScope

        await stack.enter_async_context(SessionScope(is_in_test_mode=context.is_in_test_mode))
    _enter_app_context(stack, context)


def _has_sqlalchemy() -> bool:
    """Return whether the application has imported the ORM of SQLAlchemy 1.4 or later."""
    return hasattr(sys.modules.get("sqlalchemy.orm"), "ORMExecuteState")


def _enter_app_context(stack: ExitStack | AsyncExitStack[Any], context: Context) -> None:
    """Replace an inherited application context, with which all attempts would share `g` and `db.session`."""
    flask: Any = sys.modules.get("flask")
    if not context.is_in_test_mode and hasattr(flask, "has_app_context") and flask.has_app_context():
        stack.enter_context(flask.current_app.app_context())
