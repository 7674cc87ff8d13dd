"""An asyncio program for an edge site that embeds a peer and needs no broker or database. See README.md."""

import asyncio
import sys
import time

import quorate


@quorate.task("site.evaluate", timeout=10)
def evaluate(site: str, celsius: float) -> dict[str, object]:
    """Evaluate a temperature reading. Any site can run this task."""
    return {"site": site, "alarm": celsius > 80.0, "evaluated_by_attempt": quorate.current().attempt}


async def run_site(cluster_file: str, site: str) -> None:
    async with quorate.Peer(cluster_file, site, handlers=[evaluate]):
        while True:
            celsius = 20.0 + time.time() % 80
            try:
                handle = await evaluate.asubmit(site=site, celsius=celsius)
                print(f"{site}: {celsius:.1f} C -> {await handle.result(timeout=30)}", flush=True)
            except (quorate.QuorateError, TimeoutError) as error:
                print(f"{site}: {celsius:.1f} C is not evaluated: {error}", flush=True)
            await asyncio.sleep(1)


if __name__ == "__main__":
    try:
        asyncio.run(run_site(sys.argv[1], sys.argv[2]))
    except KeyboardInterrupt:
        print(f"{sys.argv[2]}: stopped")
