"""The order of a set differs between processes, but a workflow's replay must encode the same arguments."""

import pydantic

import quorate

NAMES = [f"name-{letter}" for letter in "abcdefghijkl"]


class Tags(pydantic.RootModel[set[str]]):
    pass


class Group(pydantic.BaseModel, frozen=True):
    members: frozenset[str]


@pydantic.dataclasses.dataclass
class Team:
    members: set[str]


class Account(pydantic.BaseModel):
    roles: set[str] = pydantic.Field(alias="Roles")
    tags: Tags
    groups: set[Group]
    teams: dict[int, list[Team]]
    history: list[str]


@quorate.task("sets.save")
def save(account: Account) -> None:
    pass


def test_sets_in_a_model_are_encoded_in_order() -> None:
    account = Account(
        Roles=set(NAMES),
        tags=Tags(set(NAMES)),
        groups={Group(members=frozenset(NAMES))},
        teams={1: [Team(set(NAMES))]},
        history=NAMES[::-1],
    )
    assert save.request(account)["args"]["account"] == {
        "Roles": NAMES,
        "tags": NAMES,
        "groups": [{"members": NAMES}],
        "teams": {"1": [{"members": NAMES}]},
        "history": NAMES[::-1],
    }
