"""The Flask and FastAPI applications. They run without Django, which would make their submissions transactional."""

import sys

import flask

import quorate

from . import tasks

app = flask.Flask(__name__)
app.config["ACTION"] = "flask"


@quorate.task("shop.confirm")
def confirm(subject: str) -> str:
    assert "subject" not in flask.g
    flask.g.subject = subject
    return tasks.record(subject, flask.current_app.config["ACTION"])


@app.post("/<subject>")
def submit(subject: str) -> str:
    return confirm.options(held=True).submit(subject).id


def serve() -> None:
    """Read a subject from each line of the standard input, and print the IDs that the two applications return."""
    from fastapi import FastAPI
    from fastapi.testclient import TestClient

    quorate.configure(timeout=120, connect_timeout=120)
    api = FastAPI()

    @api.post("/{subject}")
    async def book(subject: str) -> str:
        return (await tasks.book.options(held=True).asubmit(subject, "fastapi")).id

    app.testing = True  # An error in the view then ends this process, and appears in its log.
    for subject in map(str.strip, sys.stdin):
        print(app.test_client().post(f"/{subject}").text, TestClient(api).post(f"/{subject}").json(), flush=True)
