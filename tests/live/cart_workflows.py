"""A shopping cart whose runs restart and end all the time, so that updates keep arriving at those moments."""

from dataclasses import dataclass

import quorate

RESTART_EVERY = 7
CAPACITY = 20
IDLE_S = 0.5
SOLD_OUT_EVERY = 13


@dataclass(frozen=True)
class Line:
    """The run that has accepted an item, and the item's position in the result of that run."""

    run: str
    position: int


add = quorate.Update("add", int, Line)


@quorate.step
def is_in_stock(item: int) -> bool:
    return item % SOLD_OUT_EVERY != 0


@quorate.workflow("live.cart")
def cart(items: list[int], idle_s: float = IDLE_S) -> list[int]:
    while len(items) < CAPACITY:
        try:
            request = add.get(timeout=idle_s)
        except TimeoutError:
            break
        if not is_in_stock(request.value):
            request.reject("sold out")
            continue
        request.reply(Line(quorate.current().task, len(items)))
        items.append(request.value)
        if len(items) % RESTART_EVERY == 0:
            quorate.restart(items, idle_s)
    return items
