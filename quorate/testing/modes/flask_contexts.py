"""Give a task an application context if the test runs it after the request that submitted it has ended.

Invariant: Flask is not imported unless the application has imported it.
"""

import sys
from collections.abc import Iterator
from typing import Any

from quorate.node.handlers.context import Context
from quorate.scheduling.model.hooks import attempt_middleware


class FlaskContexts:
    """Remembers the Flask application that has last submitted a task in a test.

    Attributes:
        middleware: Pushes a context of that application for an attempt that has none.
    """

    def __init__(self) -> None:
        self.middleware = attempt_middleware(self._provide_context)
        self._application: Any = None

    def note_submission(self) -> None:
        self._application = _find_application() or self._application

    def _provide_context(self, _context: Context) -> Iterator[None]:
        if self._application is None or _find_application() is not None:
            yield
            return
        with self._application.app_context():
            yield


def _find_application() -> Any:
    flask: Any = sys.modules.get("flask")
    has_context = hasattr(flask, "has_app_context") and flask.has_app_context()
    return flask.current_app._get_current_object() if has_context else None
