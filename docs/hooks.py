"""MkDocs hook that generates the reference pages from the code, so that they cannot become outdated."""

import asyncio
import importlib
import inspect
import json
import pkgutil
import re
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Any, TypeGuard, get_args

import click
import griffe
import msgspec
from prometheus_client import Metric
from structlog.testing import capture_logs

import quorate.api
from quorate.cli import app
from quorate.netsim.live.network.ports import free_ports
from quorate.node.config import ClusterConfig, load
from quorate.node.http.openapi import build_document
from quorate.node.server import Node

ROOT = Path(__file__).resolve().parent.parent


def on_page_markdown(markdown: str, **_: object) -> str:
    """Replace each `<!-- generate: NAME -->` marker with the output of that generator."""
    generators = {
        "cli": lambda: _command_sections(click.Context(app.quorate, info_name="quorate", terminal_width=88)),
        "configuration": lambda: _configuration_sections(ClusterConfig, ""),
        "http": _http_sections,
        "metrics": _metric_sections,
        "security": lambda: [(ROOT / "SECURITY.md").read_text("utf-8").replace("](docs/", "](../")],
        "types": _type_sections,
    }
    return re.sub(r"<!-- generate: (\w+) -->", lambda match: "\n\n".join(generators[match[1]]()), markdown)


class BlockingMethods(griffe.Extension):  # type: ignore[misc]  # griffe has no type information
    """Documents `get = blocking(AsyncKeyValues.get)` as a method with the signature and docstring of the async one."""

    def on_attribute(self, *, attr: griffe.Attribute, **_: object) -> None:
        """Replace the attribute if it is a blocking method."""
        call = attr.value
        if not isinstance(call, griffe.ExprCall) or str(call.function) not in ("blocking", "iterating"):
            return
        assert attr.parent is not None
        owner, name = str(call.arguments[0]).split(".")
        source = attr.modules_collection[attr.module.resolve(owner)].all_members[name]
        returns = source.returns
        if str(call.function) == "iterating":
            returns = griffe.ExprSubscript("Iterator", returns.slice.elements[0])
        method = griffe.Function(attr.name, parameters=source.parameters, returns=returns, lineno=attr.lineno)
        if source.docstring:
            method.docstring = griffe.Docstring(source.docstring.value, parent=method, parser="google")
        attr.parent.set_member(attr.name, method)


def _table(header: str, rows: Iterable[Iterable[str]]) -> str:
    lines = [header.split(), ["---"] * len(header.split()), *rows]
    return "\n".join("| " + " | ".join(" ".join(cell.split()) for cell in line) + " |" for line in lines)


@cache
def _package() -> griffe.Object | griffe.Alias:
    return griffe.load("quorate", search_paths=[ROOT], docstring_parser="google")


def _field_descriptions(struct: type) -> dict[str, str]:
    """Collect descriptions from `Attributes:` sections and attribute docstrings, including inherited ones."""
    descriptions: dict[str, str] = {}
    for base in reversed(struct.__mro__):
        if not base.__module__.startswith("quorate."):
            continue
        source = _package()[f"{base.__module__}.{base.__name__}".removeprefix("quorate.")]
        for section in source.docstring.parsed if source.docstring else ():
            if section.kind is griffe.DocstringSectionKind.attributes:
                descriptions |= {field.name: field.description for field in section.value}
        descriptions |= {name: field.docstring.value for name, field in source.members.items() if field.docstring}
    return descriptions


def _summary(struct: type) -> str:
    return inspect.cleandoc(struct.__doc__ or "").partition("\nAttributes:")[0]


def _command_sections(context: click.Context) -> Iterator[str]:
    command = context.command
    yield f"{'#' * min(4, max(2, len(context.command_path.split())))} {context.command_path}"
    yield f"```text\n{command.get_help(context)}\n```"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            if child is not None and not child.hidden:
                yield from _command_sections(click.Context(child, info_name=name, parent=context))


def _is_struct(value: object) -> TypeGuard[type[msgspec.Struct]]:
    return isinstance(value, msgspec.StructMeta)


def _flatten(annotation: object) -> Iterator[object]:
    yield annotation
    for argument in get_args(annotation):
        yield from _flatten(argument)


def _configuration_sections(struct: type[msgspec.Struct], path: str) -> Iterator[str]:
    descriptions = _field_descriptions(struct)
    rows, sections = [], []
    for field in msgspec.structs.fields(struct):
        if not path and field.name in ("source", "warnings"):  # The loader sets these; they are not keys of the file.
            continue
        parts = list(_flatten(field.type))
        nested = [part for part in parts if _is_struct(part) and part.__name__ != "Address"]
        suffix = {"tuple": "[]", "dict": ".NAME"}.get(getattr(field.type, "__name__", ""), "")
        sections += [(part, f"{path}.{field.encode_name}{suffix}".lstrip(".")) for part in nested]
        values = "; ".join(part.description for part in parts if isinstance(part, msgspec.Meta) and part.description)
        default = "required" if field.required else ""
        if not nested and field.default not in (msgspec.NODEFAULT, msgspec.UNSET):
            default = f"`{json.dumps(field.default, default=str)}`"
        rows.append([f"`{field.encode_name}`", default, descriptions[field.name], values])
    yield f"## `{path}`\n\n{_summary(struct)}" if path else "## Top-level keys"
    yield _table("Key Default Description Values", rows)
    for section, section_path in sections:
        yield from _configuration_sections(section, section_path)


def _api_structs() -> dict[str, type[msgspec.Struct]]:
    modules = [
        importlib.import_module(info.name) for info in pkgutil.iter_modules(quorate.api.__path__, "quorate.api.")
    ]
    return {value.__name__: value for module in modules for value in vars(module).values() if _is_struct(value)}


def _type_sections() -> Iterator[str]:
    for name, struct in sorted(_api_structs().items()):
        if name.endswith("Info"):
            yield f"::: {struct.__module__}.{name}\n    options:\n      show_root_full_path: false"


def _schema_name(schema: dict[str, Any]) -> str:
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}](#{name.lower()})"
    if variants := schema.get("anyOf") or schema.get("oneOf"):
        return " or ".join(map(_schema_name, variants))
    if "enum" in schema:
        return ", ".join(f"`{json.dumps(value)}`" for value in schema["enum"])
    for key, container in (("items", "array"), ("additionalProperties", "map")):
        if isinstance(schema.get(key), dict):
            return f"{container} of {_schema_name(schema[key])}"
    return str(schema.get("format") or schema.get("type", "any"))


def _operation_sections(method: str, path: str, operation: dict[str, Any]) -> Iterator[str]:
    yield f"### `{method.upper()} {path}`\n\n{operation['summary']}\n\n{operation.get('description', '')}"
    if parameters := operation.get("parameters"):
        yield _table(
            "Parameter Location Description",
            ([f"`{p['name']}`", p["in"], p.get("description", "")] for p in parameters),
        )
    bodies = {"Request": operation["requestBody"]} if "requestBody" in operation else {}
    bodies |= {f"Response {status}": body for status, body in operation["responses"].items() if status.startswith("2")}
    for label, body in bodies.items():
        formats = [
            f"{_schema_name(form.get('schema', {}))} (`{media}`)" for media, form in body.get("content", {}).items()
        ]
        yield f"**{label}:** {'; '.join(formats) or 'no body'}"


def _http_sections() -> Iterator[str]:
    document = json.loads(build_document("example"))
    resources: dict[str, list[str]] = defaultdict(list)
    for path, operations in document["paths"].items():
        resource = "/".join(path.split("/")[:3]) if path.startswith("/v1/") else "Health and monitoring"
        for method, operation in operations.items():
            resources[resource] += _operation_sections(method, path, operation)
    for resource, sections in resources.items():
        yield from (f"## {resource}", *sections)
    yield "## Schemas"
    structs = _api_structs()
    for name, schema in sorted(document["components"]["schemas"].items()):
        descriptions = _field_descriptions(structs[name]) if name in structs else {}
        yield f"### {name}\n\n{_summary(structs[name]) if name in structs else ''}"
        rows = [
            [
                f"`{field}`",
                _schema_name(value),
                "yes" if field in schema.get("required", ()) else "",
                descriptions.get(field, value.get("description", "")),
            ]
            for field, value in schema.get("properties", {}).items()
        ]
        yield _table("Field Type Required Description", rows) if rows else _schema_name(schema)


async def _collect_metrics(cluster_file: Path) -> list[Metric]:
    node = Node(load(cluster_file, "a"), "a", ())
    await node.start()
    try:
        return list(node.metrics.collect())
    finally:
        await node.stop()


def _metric_sections() -> Iterator[str]:
    """List the metrics that a real, temporary peer exports."""
    raft, http = free_ports(2)
    peer = {"id": "a", "raft": f"127.0.0.1:{raft}", "http": f"127.0.0.1:{http}", "data": "data"}
    with tempfile.TemporaryDirectory() as directory, capture_logs():
        cluster_file = Path(directory, "cluster.yaml")
        cluster_file.write_text(json.dumps({"cluster": "docs", "peers": [peer]}))
        metrics = asyncio.run(_collect_metrics(cluster_file))
    rows = []
    for metric in metrics:
        name = f"{metric.name}_total" if metric.type == "counter" else metric.name
        # A family without samples has no public record of its labels.
        names = vars(metric).get("_labelnames") or {key: None for sample in metric.samples for key in sample.labels}
        labels = ", ".join(f"`{label}`" for label in names if label != "le")
        rows.append([f"`{name}`", metric.type, labels, metric.documentation])
    yield _table("Metric Type Labels Description", sorted(rows))
