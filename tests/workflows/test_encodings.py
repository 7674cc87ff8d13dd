"""A replay compares the values of arguments whose encoding differs each time, and still finds a real difference."""

import itertools
from dataclasses import dataclass
from typing import Annotated, Any

import attrs
import pydantic
import pytest

import quorate
from quorate import patterns
from quorate.testing import Cluster

DAY = 86_400
_salts = itertools.count()


def seal(text: str) -> str:
    return f"sealed:{next(_salts)}:{text[::-1]}"


def unseal(token: str) -> str:
    return token.rpartition(":")[2][::-1] if token.startswith("sealed:") else token


@dataclass(frozen=True)
class Secret:
    text: str


class Opaque:
    """A class without `__eq__`."""

    def __init__(self, text: str) -> None:
        self.text = text


@dataclass
class Stamped:
    """A signed value, whose encoding changes only with the time."""

    text: str


def stamp(value: Stamped) -> str:
    return f"sealed:{Clock.now}:{value.text[::-1]}"


class Clock:
    now = 0


quorate.register_type(Secret, encode=lambda value: seal(value.text), decode=lambda data: Secret(unseal(data)))
quorate.register_type(Opaque, encode=lambda value: seal(value.text), decode=lambda data: Opaque(unseal(data)))
quorate.register_type(Stamped, encode=stamp, decode=lambda data: Stamped(unseal(data)))


@attrs.define
class Account:
    secret: Secret


class Model(pydantic.BaseModel):
    number: int = 1
    text: Annotated[str, pydantic.BeforeValidator(unseal), pydantic.PlainSerializer(seal)]


KINDS = {
    "registered": (Secret, Secret),
    "opaque": (Opaque, Opaque),
    "stamped": (Stamped, Stamped),
    "set": (frozenset[Secret], lambda text: frozenset(map(Secret, [text, "a", "b"]))),
    "attrs": (Account, lambda text: Account(Secret(text))),
    "pydantic": (Model, lambda text: Model(text=text)),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("deployed", "state"), [("first", "succeeded"), ("other", "held")])
def test_replay_compares_values(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, recwarn: Any, kind: str, deployed: str, state: str
) -> None:
    annotation, create = KINDS[kind]

    def use(value: Any) -> None:
        cluster.effect("use")

    use.__annotations__["value"] = annotation
    step, task = quorate.step(use), quorate.task("encodings.use")(use)

    def deploy(text: str) -> Any:
        def pass_on(given: Any) -> None:
            step(given)
            step(create(text))
            task(create(text))
            quorate.sleep(2 * DAY)

        pass_on.__annotations__["given"] = annotation
        cluster.deploy(workflow := quorate.workflow("encodings.pass_on")(pass_on), task)
        return workflow

    handle = deploy("first").submit(create("given"))
    cluster.run(DAY)
    monkeypatch.setattr(Clock, "now", 1)
    deploy(deployed)
    cluster.run(3 * DAY)
    assert (handle.state, len(cluster.effects("use"))) == (state, 3)
    assert not [each for each in recwarn if "changed its argument" in str(each.message)]


def test_every_kind_of_call_accepts_an_encrypted_value(cluster: Cluster) -> None:
    message = quorate.Signal("message", Secret)

    @quorate.step
    def conceal(secret: Secret) -> None: ...

    @conceal.compensation
    @quorate.task("encodings.reveal")
    def reveal(secret: Secret) -> str:
        cluster.effect("reveal")
        return secret.text

    @quorate.workflow("encodings.receive")
    def receive() -> str:
        return message.get().text

    @quorate.workflow("encodings.send")
    def send(secret: Secret, is_restarted: bool = False) -> list[Any]:
        if not is_restarted:
            quorate.restart(secret, True)
        (child := receive.submit()).signal(message, secret)
        try:
            with quorate.saga():
                conceal(secret)
                raise KeyError
        except KeyError:
            quorate.sleep(1)
        pooled = patterns.worker_pool([secret], reveal)()
        return [child.result(), *pooled, *patterns.parallel([reveal.request(secret)])()]

    cluster.register(reveal, receive, send)
    assert send.submit(Secret("1234")).result() == ["1234"] * 3
    assert len(cluster.effects("reveal")) == 3


def test_step_keeps_its_call_id_after_a_crash(cluster: Cluster) -> None:
    calls = []

    @quorate.step
    def charge(_card: Secret) -> None:
        calls.append(quorate.current().call_id)
        quorate.current().sleep(10)

    @quorate.workflow("encodings.pay")
    def pay() -> None:
        charge(Secret("4242"))

    cluster.register(pay)
    handle = pay.submit()
    cluster.run_until(lambda: bool(calls))
    cluster.kill(handle.info().peer or "")
    handle.result()
    assert len(calls) == 2
    assert len(set(calls)) == 1
