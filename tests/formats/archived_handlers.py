"""The application of the golden cluster. Each archive has its own copy, because its journals belong to that code."""

import logging
import uuid

import quorate

deposit = quorate.Signal("deposit", int)
wake = quorate.Signal("wake", int)
receipt = quorate.Published("receipt", str)


@quorate.task("golden.reverse")
def reverse(text: str) -> str:
    logging.getLogger("golden").warning("Reversing the text")
    return text[::-1]


@quorate.step
def issue_receipt() -> str:
    return str(uuid.uuid4())


@quorate.workflow("golden.saver")
def saver(document: str) -> list[object]:
    issued = issue_receipt()
    receipt.set(issued)
    return [issued, document, [deposit.get() for _ in range(wake.get())]]
