"""Login sessions of the dashboard.

Invariants:
- The browser receives a random session ID, never the token.
- A session has no authority of its own. Its token is verified on every request, so revoking the token ends it.
- Sessions are local to one peer and end when it restarts.
"""

import secrets
from typing import Final, NamedTuple

SESSION_S: Final = 12 * 3600
MAX_SESSIONS_PER_PRINCIPAL: Final = 50
"""The oldest session of a principal ends when it opens more. No principal can end the sessions of another."""


class _Session(NamedTuple):
    principal: str
    token: str
    expires_at: float


class LoginSessions:
    """Maps session IDs to tokens. `now` is monotonic time in seconds."""

    def __init__(self) -> None:
        self._sessions: dict[str, _Session] = {}

    def open(self, principal: str, token: str, now: float) -> str:
        """Start a session for a verified token, and return its ID."""
        self._sessions = {key: session for key, session in self._sessions.items() if session.expires_at > now}
        own = [key for key, session in self._sessions.items() if session.principal == principal]
        if len(own) >= MAX_SESSIONS_PER_PRINCIPAL:
            self.close(own[0])
        session_id = secrets.token_urlsafe(32)
        self._sessions[session_id] = _Session(principal, token, now + SESSION_S)
        return session_id

    def find_token(self, session_id: str, now: float) -> str | None:
        session = self._sessions.get(session_id)
        return session.token if session is not None and session.expires_at > now else None

    def close(self, session_id: str) -> None:
        self._sessions.pop(session_id, None)
