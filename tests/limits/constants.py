"""Find the constants of the product that may evict, truncate or expire something.

A module-level constant is a bound if its name says so, or if it cuts a sequence. A bound that only validates input
needs no review, because it drops nothing.
"""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("consensus", "node", "quorate", "scheduling")
TOOLS = ("quorate.testing", "quorate.selftest", "quorate.cli.netsim")
BOUND_NAME = re.compile(r"(^|_)(MAX|LIMIT|RETENTION|RETAINED|KEPT|KEEP|RECENT|TTL|CHARS|EXPIRY|EVICTED)(_|$)")


def find_unreviewed_bounds(sources: dict[str, str]) -> set[str]:
    """Return the bounds that do more than validate input, as `module.NAME`. `sources` maps modules to their code."""
    trees = {module: ast.parse(source) for module, source in sources.items()}
    definitions = {module: set(_list_constants(tree)) for module, tree in trees.items()}
    # A use belongs to the module's own constant, or else to every constant of that name.
    cutting, dropping = defaultdict[str, set[str]](set), defaultdict[str, set[str]](set)
    for module, tree in trees.items():
        for name, context in _list_uses(tree):
            owner = module if name in definitions[module] else ""
            if context == "cut":
                cutting[name].add(owner)
            if context != "validation":
                dropping[name].add(owner)
    return {
        f"{module}.{name}"
        for module, names in definitions.items()
        for name in names
        if (BOUND_NAME.search(name) or cutting[name] & {module, ""}) and dropping[name] & {module, ""}
    }


def read_sources() -> dict[str, str]:
    paths = [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    modules = {".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path for path in paths}
    return {module: path.read_text("utf-8") for module, path in modules.items() if not module.startswith(TOOLS)}


def _list_constants(tree: ast.Module) -> Iterator[str]:
    for statement in tree.body:
        match statement:
            case ast.Assign(targets=[ast.Name(name)]) | ast.AnnAssign(target=ast.Name(name)) if name.isupper():
                yield name


def _list_uses(node: ast.AST, context: str = "other") -> Iterator[tuple[str, str]]:
    """Yield the names that `node` reads, each with its context: `validation`, `cut` or `other`."""
    match node:
        case ast.Name(name, ast.Load()) | ast.Attribute(attr=name) if name.isupper():
            yield name, context
        case ast.Raise() | ast.Call(func=ast.Name("Meta") | ast.Attribute(attr="Meta")) | ast.JoinedStr():
            context = "validation"
        case ast.Slice() | ast.keyword(arg="maxlen") if context != "validation":
            context = "cut"
    for child in ast.iter_child_nodes(node):
        is_guard = isinstance(node, ast.If) and child is node.test and isinstance(node.body[-1], ast.Raise)
        yield from _list_uses(child, "validation" if is_guard else context)
