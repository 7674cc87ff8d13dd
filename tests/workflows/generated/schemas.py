"""The types that a program passes around, and the changes that a deploy makes to them.

An `Order` contains an `Item`. Every release gives both a `summary`, which is equal in all releases for equal data.
"""

from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

from tests.workflows.generated.outside import UndefinedError

Library = Literal["dataclass", "attrs", "msgspec", "pydantic"]


class Syntax(NamedTuple):
    header: str
    generated_default: str


LIBRARIES: dict[Library, Syntax] = {
    "dataclass": Syntax("@dataclasses.dataclass(kw_only=True)\nclass {}:", "dataclasses.field(default_factory={})"),
    "attrs": Syntax("@attrs.define(kw_only=True)\nclass {}:", "attrs.field(factory={})"),
    "msgspec": Syntax("class {}(msgspec.Struct, kw_only=True):", "msgspec.field(default_factory={})"),
    "pydantic": Syntax("class {}(pydantic.BaseModel):", "pydantic.Field(default_factory={})"),
}

COMPATIBLE_CHANGES = (
    "no change",
    "new optional field",
    "new field with a default",
    "new field with a generated default",
    "new parameter with a default",
    "new enum member",
    "int becomes optional",
    "int becomes float",
    "moved class",
)
INCOMPATIBLE_CHANGES = ("lost field", "renamed field", "new required field", "changed type")


@dataclass(frozen=True)
class Change:
    """A change of the types. It applies to `Item` if it is nested, and otherwise to `Order`."""

    kind: str = "no change"
    is_nested: bool = False

    @property
    def is_compatible(self) -> bool:
        return self.kind in COMPATIBLE_CHANGES


@dataclass(frozen=True)
class Schema:
    """The types of the first release. With `has_token`, `Order` has a generated default that clients omit."""

    outer: Library = "dataclass"
    inner: Library = "dataclass"
    has_token: bool = False

    def render(self, change: Change) -> list[str]:
        if self.outer == "pydantic" and self.inner in ("attrs", "msgspec"):
            raise UndefinedError(f"a Pydantic model cannot contain a class of {self.inner}")
        inner_kind, outer_kind = (change.kind, "") if change.is_nested else ("", change.kind)
        item, order = _Model("Item", self.inner), _Model("Order", self.outer)
        item.add("size", "Size", "Size.LARGE", summary="self.size.value")
        order.add("item", "Item", item.apply(inner_kind), summary="self.item.summary()")
        if self.has_token:
            order.add_token()
        constructor = order.apply(outer_kind)
        members = ['TINY = "tiny"'] * (change.kind == "new enum member") + ['SMALL = "small"', 'LARGE = "large"']
        return [
            "class Size(enum.Enum):",
            *[f"    {member}" for member in members],
            *item.render(),
            *order.render(),
            "def make(n):",
            f"    return {constructor}",
        ]


def make_json(number: int) -> dict[str, Any]:
    """Return what a client of the first release sends for `make(number)`."""
    common = {"count": number, "note": f"n{number}"}
    return common | {"item": common | {"size": "large"}}


class _Field(NamedTuple):
    annotation: str
    value: str
    default: str
    summary: str


class _Model:
    def __init__(self, name: str, library: Library) -> None:
        self._name = self._class_name = name
        self._syntax = LIBRARIES[library]
        self._fields: dict[str, _Field] = {}
        self.add("count", "int", "n", summary="self.count")
        self.add("note", "str", 'f"n{n}"', default='""', summary="self.note")

    def add(self, name: str, annotation: str, value: str = "", *, default: str = "", summary: str = "") -> None:
        self._fields[name] = _Field(annotation, value, default, summary)

    def add_token(self) -> None:
        self.add("token", "uuid.UUID", default=self._syntax.generated_default.format("uuid.uuid4"))

    def apply(self, kind: str) -> str:
        """Make a change, and return the expression that creates an instance from the number `n`."""
        match kind:
            case "new optional field":
                self.add("coupon", "str | None", default="None")
            case "new field with a default":
                self.add("currency", "str", default='"EUR"')
            case "new field with a generated default":
                self.add_token()
            case "int becomes optional":
                self.add("count", "int | None", "n", summary="self.count")
            case "int becomes float":
                self.add("count", "float", "float(n)", summary="self.count")
            case "moved class":
                self._class_name = f"Moved{self._name}"
            case "lost field":
                self._fields["note"] = _Field("", "", "", 'f"n{self.count}"')
            case "renamed field":
                self._fields["note"] = _Field("", "", "", "self.memo")
                self.add("memo", "str", 'f"n{n}"', default='""')
            case "new required field":
                self.add("currency", "str", '"EUR"')
            case "changed type":
                self.add("count", "list[int]", "[n]", summary="self.count[0]")
        arguments = ", ".join(f"{name}={each.value}" for name, each in self._fields.items() if each.value)
        return f"{self._name}({arguments})"

    def render(self) -> list[str]:
        lines = self._syntax.header.format(self._class_name).splitlines()
        for name, each in self._fields.items():
            if each.annotation:
                lines.append(f"    {name}: {each.annotation}" + (f" = {each.default}" if each.default else ""))
        summary = ", ".join(each.summary for each in self._fields.values() if each.summary)
        lines.append(f"    def summary(self): return {summary}")
        return lines if self._class_name == self._name else [*lines, f"{self._name} = {self._class_name}"]
