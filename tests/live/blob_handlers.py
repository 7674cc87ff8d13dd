"""Handlers that receive and return large values."""

import hashlib

import quorate

PAGE_BYTES = 100_000


@quorate.task("blobs.reverse")
def reverse(data: bytes) -> bytes:
    return data[::-1]


@quorate.task("blobs.digest")
async def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


@quorate.workflow("blobs.reverse_pages")
def reverse_pages(document: bytes) -> bytes:
    pages = [document[start : start + PAGE_BYTES] for start in range(0, len(document), PAGE_BYTES)]
    reversed_pages = quorate.gather([reverse.submit(page) for page in pages])
    return b"".join(reversed_pages[::-1])


@quorate.task("blobs.square")
def square(number: int) -> int:
    return number * number


@quorate.task("blobs.total")
def total(numbers: list[int]) -> int:
    return sum(numbers)
