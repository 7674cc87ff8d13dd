"""Restrict what each bearer token is allowed to do.

Set QUORATE_SHOP_TOKEN and QUORATE_READER_TOKEN, then run `python -m examples.guide.principals URL`.
"""

import os
import sys

import quorate


@quorate.task("guide.write_note")
def write_note(namespace: str) -> str:
    """Try to write to a namespace. A task has the permissions of the principal that submitted it."""
    try:
        quorate.current().put("note", "hello", namespace=namespace)
    except ValueError as error:
        return str(error)
    return "stored"


HANDLERS = (write_note,)


def run(shop: quorate.Client, reader: quorate.Client) -> list[str]:
    """Send requests with a token limited to one namespace and with a read-only token, and return the outcomes."""
    scoped = shop.options(namespace="shop")
    results = [scoped.submit(write_note, namespace).result(timeout=30) for namespace in ("shop", "default")]
    for request in (
        lambda: shop.submit("builtin.noop"),
        lambda: reader.submit("builtin.noop"),
        lambda: reader.kv.put("note", "bye", namespace="shop"),
    ):
        try:
            request()
        except quorate.RequestRejectedError as error:
            results.append(f"{error.status} {error}")
    results.append(str(reader.kv.get("note", namespace="shop").value))
    return results


def main() -> None:
    (url,) = sys.argv[1:]
    with (
        quorate.Client(url, token=os.environ["QUORATE_SHOP_TOKEN"]) as shop,
        quorate.Client(url, token=os.environ["QUORATE_READER_TOKEN"]) as reader,
    ):
        for line in run(shop, reader):
            print(line)


if __name__ == "__main__":
    main()
