"""What tokens may do: `docs/guide/principals.md` explains this program.

python -m examples.guide.principals URL     (with QUORATE_SHOP_TOKEN and QUORATE_READER_TOKEN set)
"""

import os
import sys

import quorate


@quorate.task("guide.reach")
def reach(namespace: str) -> str:
    """A task runs as its submitter: it can stage nothing that its submitter may not do."""
    try:
        quorate.current().put("note", "hello", namespace=namespace)
    except ValueError as refused:
        return str(refused)
    return "kept"


HANDLERS = (reach,)


def run(shop: quorate.Client, reader: quorate.Client) -> list[str]:
    """What `shop` (bounded to its namespace) and `reader` (who only reads) are told."""
    mine = shop.options(namespace="shop")
    told = [mine.submit(reach, namespace).result(timeout=30) for namespace in ("shop", "default")]
    for ask in (
        lambda: shop.submit("builtin.noop"),
        lambda: reader.submit("builtin.noop"),
        lambda: reader.kv.put("note", "bye", namespace="shop"),
    ):
        try:
            ask()
        except quorate.RequestRejectedError as refused:
            told.append(f"{refused.status} {refused}")
    told.append(str(reader.kv.get("note", namespace="shop").value))
    return told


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
