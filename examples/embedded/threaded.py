"""A synchronous program that embeds a peer, which runs on a background thread. See README.md."""

import sys

import quorate


@quorate.task("site.double")
def double(number: int) -> int:
    return 2 * number


def main(cluster_file: str, site: str) -> None:
    with quorate.Peer(cluster_file, site, handlers=[double]):
        handles = [double.submit(number=number) for number in range(10)]
        print([handle.result(timeout=60) for handle in handles])


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2])
