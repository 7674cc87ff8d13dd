"""Repository rules that linters cannot check. Each exemption is listed here with its reason."""

import ast
import functools
import gc
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.scheduling.model.runtime import TaskRuntime
from quorate.scheduling.model.task import Task

ROOT = Path(__file__).resolve().parent.parent
LAYERS = ("node", "consensus", "scheduling", "netsim")
PRODUCT = (*LAYERS, "quorate")
CODE = (*PRODUCT, "tests", "examples", "bench")
TEXT = (*CODE, "docs", ".ci", ".github")
TEXT_SUFFIXES = {"", ".cfg", ".css", ".html", ".ini", ".js", ".json", ".md", ".py", ".sh", ".svg", ".toml", ".txt"}
TEXT_SUFFIXES |= {".yaml", ".yml"}

# Files that may execute source text, and why that is safe.
DYNAMIC_CODE: dict[str, str] = {
    "consensus/raft/core/pysyncobj_adapter.py": "the audited source of an installed package, known by its SHA-256",
    "tests/consensus/fsm/fuzzer/test_fuzzer.py": "runs the test to which the fuzzer has reduced a failure",
    "tests/consensus/raft/stock.py": "the same source, unguarded, to show what it does",
    "tests/examples/guide/test_first_examples.py": "runs the code blocks of the guides",
    "tests/examples/guide/test_workflows.py": "runs the code blocks of a guide",
    "tests/examples/test_celery_guide.py": "runs the code blocks of a guide",
    "tests/formats/test_coverage.py": "evaluates the types that the package passes to its decoders",
    "tests/netsim/stock/files.py": "its journal's own source, over simulated files",
    "tests/netsim/stock/peer.py": "the same source, unguarded, in the simulated world",
    "tests/planting.py": "compiles an edited copy of a function",
    "tests/platforms/missing_names.py": "evaluates the platform conditions of typeshed",
    "tests/workflows/generated/program.py": "runs the programs that the generator writes",
    "tests/workflows/test_compensations.py": "declares a compensation in another module",
    "tests/workflows/test_deploys.py": "deploys edited copies of a module",
    "tests/workflows/test_errors.py": "deploys edited copies of a module",
    "tests/workflows/test_published.py": "runs the code blocks of a guide",
    "tests/quorate/test_errors.py": "checks that exceptions survive pickling, which process pools require",
    "tests/quorate/test_task_errors.py": "checks that task errors survive pickling",
}

DYNAMIC_MODULES = {"pickle", "cPickle", "_pickle", "cloudpickle", "dill", "marshal", "shelve"}
DYNAMIC_CALLS = {"eval", "exec"}

# Files whose sleeps use virtual time.
VIRTUAL_SLEEPS: dict[str, str] = {
    "tests/agents/test_example.py": "handlers of a simulated cluster",
    "tests/agents/test_guide.py": "handlers of a simulated cluster",
    "tests/workflows/test_backlog_order.py": "handlers of a simulated cluster",
    "tests/workflows/test_compensations.py": "handlers of a simulated cluster",
    "tests/workflows/test_failure_groups.py": "handlers of a simulated cluster",
    "tests/workflows/test_step_timeouts.py": "handlers of a simulated cluster",
    "tests/live/threaded_steps.py": "steps that outlast their timeout or block their event loop",
    "tests/node/workers/bad_handlers.py": "handlers that block their worker, and their slow neighbours",
    "tests/workflows/generated/oracle.py": "programs on an event loop with virtual time",
    "tests/workflows/generated/application.py": "handlers of a simulated cluster",
    "tests/workflows/generated/hostile.py": "handlers of a simulated cluster",
    "tests/workflows/generated/ledgers.py": "handlers of a simulated cluster",
    "tests/live/hosted_workflows.py": "a slow step, of which 2,000 wait at once",
    "tests/workflows/test_calls.py": "handlers of a simulated cluster",
    "tests/live/django_suite/library/tasks.py": "handlers of a simulated cluster",
    "tests/quorate/testing/modes/test_inline.py": "handlers of a simulated cluster",
    "tests/quorate/testing/test_cluster.py": "handlers of a simulated cluster",
    "tests/quorate/testing/test_effects.py": "handlers of a simulated cluster",
    "tests/quorate/testing/test_executor.py": "handlers of a simulated cluster",
    "tests/quorate/testing/test_batching.py": "handlers of a simulated cluster",
    "tests/quorate/testing/test_hooks.py": "handlers of a simulated cluster",
    "tests/quorate/testing/test_idle_time.py": "handlers of a simulated cluster",
    "tests/quorate/testing/test_locks.py": "handlers of a simulated cluster",
    "tests/quorate/testing/test_stopping.py": "handlers of a simulated cluster",
    "tests/live/gated_handlers.py": "handlers that poll for a file",
    "tests/live/test_host_pauses.py": "the length of an injected pause, which may be exceeded",
    "tests/quorate/testing/test_workflows.py": "handlers of a simulated cluster",
    "tests/workflows/test_branches.py": "handlers of a simulated cluster",
    "tests/workflows/test_cache.py": "handlers of a simulated cluster",
    "tests/workflows/test_cleanup_blocks.py": "handlers of a simulated cluster",
    "tests/workflows/test_closures.py": "handlers of a simulated cluster",
    "tests/workflows/test_deadlocks.py": "handlers of a simulated cluster",
    "tests/workflows/test_shared_state.py": "handlers of a simulated cluster",
    "tests/workflows/test_endings.py": "handlers of a simulated cluster",
    "tests/workflows/test_published.py": "handlers of a simulated cluster",
    "tests/workflows/test_races.py": "handlers of a simulated cluster",
    "tests/workflows/test_interactions.py": "handlers of a simulated cluster",
    "tests/workflows/test_listing.py": "handlers of a simulated cluster",
    "tests/workflows/test_misuse.py": "handlers of a simulated cluster",
    "tests/workflows/test_natural_code.py": "handlers of a simulated cluster",
    "tests/workflows/test_operator_actions.py": "handlers of a simulated cluster",
    "tests/workflows/test_manual_retries.py": "handlers of a simulated cluster",
    "tests/workflows/test_rewind.py": "handlers of a simulated cluster",
    "tests/workflows/test_retries.py": "handlers of a simulated cluster",
    "tests/workflows/test_retry_limits.py": "handlers of a simulated cluster",
    "tests/workflows/test_scenarios.py": "handlers of a simulated cluster",
    "tests/workflows/test_signal_with_start.py": "handlers of a simulated cluster",
    "tests/workflows/test_updates.py": "handlers of a simulated cluster",
    "tests/live/cart_chaos.py": "paces a workload, so that it spans many faults",
    "tests/workflows/test_signal_backlog.py": "handlers of a simulated cluster",
    "tests/workflows/test_slots.py": "handlers of a simulated cluster",
    "tests/workflows/test_throttles.py": "handlers of a simulated cluster",
}

VAGUE_NAMES = re.compile(r"helper", re.IGNORECASE)
VAGUE_MODULES = {"helper", "helpers", "manager", "misc", "util", "utils"}

# The pattern makes an exception for the HTTP header "User-Agent".
FOREIGN_WORDS = re.compile(r"(?<!user-)(?<!user_)\bagents?\b", re.IGNORECASE)
# The word is also allowed in the guide, example and tests for Pydantic AI, and in lines that refer to them.
LLM_TOPIC = re.compile(r"pydantic[ _-]ai|agents\.md|examples/agent\b|tests/agents\b", re.IGNORECASE)
MACHINE_PATHS = re.compile(r"(?<![\w.~}/-])/(?:work|root|tmp)(?![\w-])")

UNBOUNDED_QUEUES = {"Queue", "LifoQueue", "PriorityQueue", "SimpleQueue"}

# Files whose queues are bounded by the producer, and how.
BOUNDED_BEFORE: dict[str, str] = {
    "node/disk/directory.py": "one batch in flight",
    "node/history/store.py": "one batch in flight, the rest counted by `backlog()`; a reader per thread",
}

# The fields of `Task` and `TaskRuntime` that only `consensus/fsm/lifecycle` assigns.
LIFECYCLE_FIELDS = {"state", "reason", "runtime", "due_ms", "due_by_age", "not_before_ms", "deadline_ms", "delay"}
LIFECYCLE_FIELDS |= {"limits", "is_cancelling", "stalled_age", "ready_stamp", "ready_elapsed", "started_stamp"}
LIFECYCLE_FIELDS |= {"ended_stamp"}
LIFECYCLE_CALLS = re.compile(r"\b(store\.(leave|enter|timers\.adjust\w*)|setattr)$")
OUTSIDE_LIFECYCLE = {
    # Fields of other records that have the same names.
    *("attempts: record.state", "barriers: generation.state", "barriers: leaving.state", "breakers: breaker.state"),
    *("rollouts: rollout.state", "sessions: session.state", "updates: .state", "votes: vote.state"),
    *("machine: self.limits", "store: self.limits", "outcomes: self.reason"),
    # Copies of a `NewTask`.
    *("deadlines: call.deadline_ms", "signals: request.deadline_ms"),
    *("schedules: spec.task.deadline_ms", "schedules: spec.task.not_before_ms"),
    "indexes: task.runtime",  # `runtime_of` allocates an empty record.
    "snapshot: self.store.enter",  # A restore rebuilds the indexes.
}


def files_below(*folders: str, suffixes: frozenset[str]) -> Iterator[Path]:
    """Yield matching files without following the symbolic links in `quorate/`."""
    for folder in folders:
        for here, below, names in os.walk(ROOT / folder):
            below[:] = [name for name in below if name != "__pycache__" and not (Path(here) / name).is_symlink()]
            yield from (Path(here) / name for name in sorted(names) if Path(name).suffix in suffixes)


def relative(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


@functools.cache
def tree(path: Path) -> ast.Module:
    return ast.parse(path.read_text("utf-8"), filename=str(path))


@functools.cache
def nodes(path: Path) -> tuple[ast.AST, ...]:
    return tuple(ast.walk(tree(path)))


@pytest.fixture(scope="module", autouse=True)
def _disable_gc() -> Iterator[None]:
    """Disable garbage collection while the cached syntax trees, about a million objects, are alive."""
    gc.disable()
    yield
    nodes.cache_clear()
    tree.cache_clear()
    gc.enable()


def code_files(*folders: str) -> list[Path]:
    return list(files_below(*(folders or CODE), suffixes=frozenset({".py"})))


def text_files() -> list[Path]:
    # `.git` is a file in a second work tree of a clone.
    files = [path for path in ROOT.iterdir() if path.is_file() and path.name != ".git"]
    at_top = [path for path in files if not path.name.startswith(".coverage")]
    below = files_below(*TEXT, suffixes=frozenset(TEXT_SUFFIXES))
    return [path for path in (*at_top, *below) if path.suffix in TEXT_SUFFIXES and path != Path(__file__).resolve()]


def dotted_name(node: ast.expr) -> str:
    """Return the dotted name of an expression, such as "a.b.c" for `a.b.c` and ".c" for `f().c`."""
    if isinstance(node, ast.Attribute):
        return f"{dotted_name(node.value)}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else ""


def calls(path: Path) -> Iterator[tuple[str, ast.Call]]:
    return ((dotted_name(node.func), node) for node in nodes(path) if isinstance(node, ast.Call))


def imported_modules(path: Path) -> Iterator[tuple[str, int]]:
    for node in nodes(path):
        if isinstance(node, ast.Import):
            yield from ((alias.name, node.lineno) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            yield node.module, node.lineno


def definitions(path: Path) -> Iterator[ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef]:
    for node in nodes(path):
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            yield node


def functions(path: Path) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    return (node for node in definitions(path) if not isinstance(node, ast.ClassDef))


def shadowed_annotations(kind: ast.ClassDef) -> Iterator[ast.Name]:
    """Yield annotation names that a field or method of the same class shadows."""
    fields = [node for node in kind.body if isinstance(node, ast.AnnAssign)]
    methods = [node for node in kind.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    parameters = [node for method in methods for node in ast.walk(method.args) if isinstance(node, ast.arg)]
    members = {dotted_name(field.target) for field in fields} | {method.name for method in methods}
    annotations = [
        *(field.annotation for field in fields),
        *(parameter.annotation for parameter in parameters),
        *(method.returns for method in methods),
    ]
    for annotation in filter(None, annotations):
        yield from (node for node in ast.walk(annotation) if isinstance(node, ast.Name) and node.id in members)


@pytest.mark.slow
def test_class_members_do_not_shadow_annotations() -> None:
    """Python 3.14 evaluates annotations lazily (PEP 649), so a method named `list` would break `list[int]`."""
    hidden = [
        f"{relative(path)}:{name.lineno}: {name.id}"
        for path in code_files()
        for kind in definitions(path)
        if isinstance(kind, ast.ClassDef)
        for name in shadowed_annotations(kind)
    ]
    assert not hidden, f"call the type by another name, such as `builtins.list`: {hidden}"


def test_state_machine_does_not_use_repr() -> None:
    """The characters that `repr` escapes depend on the Python version, so replicas would diverge."""
    found = [
        f"{relative(path)}:{node.lineno}"
        for path in code_files("consensus/fsm")
        for node in nodes(path)
        if (isinstance(node, ast.FormattedValue) and node.conversion == ord("r"))
        or (isinstance(node, ast.Name) and node.id == "repr")
    ]
    assert not found, f"use `quoted`: {found}"


def lifecycle_writes(path: Path) -> Iterator[str]:
    """Yield the assignments and replacements of `LIFECYCLE_FIELDS`, and the `LIFECYCLE_CALLS`."""
    for node in nodes(path):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and node.attr in LIFECYCLE_FIELDS:
            yield dotted_name(node)
    for name, call in calls(path):
        if LIFECYCLE_CALLS.search(name):
            yield name
        elif name.rpartition(".")[2] == "replace":
            fields = LIFECYCLE_FIELDS.intersection(keyword.arg for keyword in call.keywords)
            yield from (f"{dotted_name(call.args[0])}.{field}" for field in fields)


def test_only_the_lifecycle_package_assigns_the_state_and_timers_of_a_task() -> None:
    assert {*Task.__struct_fields__, *TaskRuntime.__struct_fields__} >= LIFECYCLE_FIELDS
    paths = [path for path in code_files("consensus/fsm", "scheduling/model") if path.parent.name != "lifecycle"]
    found = {f"{path.stem}: {write}" for path in paths for write in lifecycle_writes(path)}
    assert found == OUTSIDE_LIFECYCLE, "call a function of `lifecycle/transitions.py` or `lifecycle/timers.py`"


@pytest.mark.slow
def test_tests_do_not_sleep() -> None:
    def sleeps(path: Path) -> Iterator[str]:
        for name, call in calls(path):
            yields_only = bool(call.args) and isinstance(call.args[0], ast.Constant) and call.args[0].value == 0
            if name == "time.sleep" or (name == "asyncio.sleep" and not yields_only):
                yield f"{relative(path)}:{call.lineno}"
        for node in nodes(path):
            if isinstance(node, ast.ImportFrom) and any(alias.name == "sleep" for alias in node.names):
                yield f"{relative(path)}:{node.lineno}"

    found = {relative(path): at for path in code_files("tests") if path.name != "polling.py" if (at := [*sleeps(path)])}
    real = {path: at for path, at in found.items() if path not in VIRTUAL_SLEEPS}
    assert not real, f"use an event, or tests/polling.py: {real}"
    assert found.keys() >= VIRTUAL_SLEEPS.keys(), "remove unused entries from VIRTUAL_SLEEPS"


@pytest.mark.slow
def test_dynamic_code_is_limited_to_listed_files() -> None:
    found = set()
    for path in code_files():
        if any(module.partition(".")[0] in DYNAMIC_MODULES for module, _ in imported_modules(path)):
            found.add(relative(path))
        if any(name.removeprefix("builtins.") in DYNAMIC_CALLS for name, _ in calls(path)):
            found.add(relative(path))
    assert found <= DYNAMIC_CODE.keys(), f"add a justification to DYNAMIC_CODE: {sorted(found - DYNAMIC_CODE.keys())}"
    assert found >= DYNAMIC_CODE.keys(), (
        f"remove unused entries from DYNAMIC_CODE: {sorted(DYNAMIC_CODE.keys() - found)}"
    )


def test_names_avoid_generic_words() -> None:
    vague = [
        f"{relative(path)}:{node.lineno} {node.name}"
        for path in code_files()
        for node in definitions(path)
        if VAGUE_NAMES.search(node.name)
    ]
    vague += [relative(path) for path in code_files() if {path.stem, path.parent.name} & VAGUE_MODULES]
    assert not vague, f"use a specific name: {vague}"


def test_every_module_has_a_docstring() -> None:
    silent = [relative(path) for path in code_files(*PRODUCT) if tree(path).body and not ast.get_docstring(tree(path))]
    assert not silent, f"no docstring: {silent}"


def test_http_error_type_names_are_snake_case() -> None:
    wrong = [
        f"{relative(path)}:{call.lineno} {kind.value!r}"
        for path in code_files("node/http")
        for name, call in calls(path)
        for kind in call.args[1:2]
        if name == "Problem" and isinstance(kind, ast.Constant) and not re.fullmatch("[a-z_]+", str(kind.value))
    ]
    assert not wrong, f"use lowercase letters and underscores: {wrong}"


def test_product_has_no_stub_functions() -> None:

    def is_empty(body: list[ast.stmt]) -> bool:
        statements = [
            node for node in body if not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant))
        ]
        return len(statements) == 1 and isinstance(statements[0], ast.Pass)

    def is_unwritten(node: ast.stmt | ast.expr | ast.AST) -> bool:
        if not isinstance(node, ast.Raise) or node.exc is None:
            return False
        raised = node.exc.func if isinstance(node.exc, ast.Call) else node.exc
        return dotted_name(raised) == "NotImplementedError"

    empty = [
        f"{relative(path)}:{node.lineno} {node.name}"
        for path in code_files(*PRODUCT)
        for node in functions(path)
        if is_empty(node.body) or any(is_unwritten(inner) for inner in node.body)
    ]
    assert not empty, f"implement or remove these functions: {empty}"


def test_queues_are_bounded() -> None:
    unbounded = [
        f"{relative(path)}:{call.lineno} {name}"
        for path in code_files(*PRODUCT)
        for name, call in calls(path)
        if name.rpartition(".")[2] in UNBOUNDED_QUEUES and not call.args and not call.keywords
        if relative(path) not in BOUNDED_BEFORE
    ]
    assert not unbounded, f"set a maximum size on these queues: {unbounded}"


@pytest.mark.parametrize(
    ("pattern", "why"),
    [
        (FOREIGN_WORDS, "remove text that is unrelated to the product"),
        (MACHINE_PATHS, "remove machine-specific paths"),
    ],
    ids=["words", "paths"],
)
@pytest.mark.slow
def test_repository_files_contain_no_details_of_the_development_machine(pattern: re.Pattern[str], why: str) -> None:
    found = [
        f"{relative(path)}:{number} {line.strip()[:80]}"
        for path in text_files()
        for number, line in enumerate(path.read_text("utf-8").splitlines(), 1)
        if pattern.search(line)
        if not (pattern is FOREIGN_WORDS and LLM_TOPIC.search(f"{relative(path)} {line}"))
        # These tests name paths inside the Debian hosts that they boot, which are the same on every machine.
        if not (pattern is MACHINE_PATHS and relative(path).startswith("tests/supervisors/"))
    ]
    assert not found, f"{why}: {found}"


@pytest.mark.parametrize("layer", LAYERS)
def test_each_top_level_source_directory_is_symlinked_into_quorate_package(layer: str) -> None:
    link = ROOT / "quorate" / layer
    assert link.is_symlink(), (
        f"{relative(link)} must be a link to ../{layer} (on Windows: git config core.symlinks true)"
    )
    assert link.resolve() == ROOT / layer


@pytest.mark.parametrize(
    ("lower", "higher"),
    [("node/handlers", "node.workers"), ("node/handlers", "node.workflows"), ("quorate/client", "contrib")],
)
def test_dynamic_imports_do_not_close_a_cycle(lower: str, higher: str) -> None:
    """import-linter does not see a module that is imported by name."""
    mentions = [relative(path) for path in code_files(lower) if f"quorate.{higher}" in path.read_text("utf-8")]
    assert not mentions


def test_client_import_does_not_load_server() -> None:
    program = "import quorate, quorate.client.sync, quorate.client.aio, sys; print(*sorted(sys.modules))"
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False, cwd=ROOT)
    assert ran.returncode == 0, ran.stderr
    engine = ("pysyncobj", "quorate.consensus", "quorate.node", "quorate.netsim", "quorate.cli")
    loaded = [name for name in ran.stdout.split() if f"{name}.".startswith(tuple(f"{part}." for part in engine))]
    assert not loaded, f"importing the client loaded server modules: {loaded}"


def test_standalone_peer_starts_without_importing_unused_libraries() -> None:
    program = (
        "import gc, os, sys; from quorate.node.system.tuning import fast_imports; before = dict(os.environ)\n"
        "with fast_imports(): import quorate.node.process; assert os.environ['SSL_CERT_FILE'] == os.devnull\n"
        "print(*sys.modules); import rich, cryptography.x509; assert os.environ == before and gc.isenabled()"
    )
    command, env = [sys.executable, "-c", program], {**os.environ, "SSL_CERT_FILE": "bundle.pem"}
    ran = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT, env=env)
    assert ran.returncode == 0, ran.stderr
    assert not {"rich", "cryptography", "jinja2", "urllib3"}.intersection(ran.stdout.split())
