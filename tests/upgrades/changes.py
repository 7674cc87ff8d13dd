"""The changes that the tests plant in the newer wheel."""

import re

from quorate.consensus.protocol.levels import NEWEST
from tests.live.processes import ROOT
from tests.upgrades.bank import SAVINGS, pay
from tests.upgrades.wheels import Patch

NEXT_LEVEL = NEWEST + 1
ORIGIN = "newer wheel"


def _insert_before(path: str, anchor: str, text: str) -> Patch:
    return Patch(path, anchor, text + anchor)


def _limit_unread_signals(limit: int) -> list[Patch]:
    rule = (
        f"    if record is not None and record.unread_signals >= {limit}:\n"
        '        raise Rejection("journal_full", task=task.id)\n'
    )
    anchor = "    store.check_live_bytes(len(command.value))\n"
    return [_insert_before("consensus/fsm/workflows/signals.py", anchor, rule)]


def _sort_sets_by(key: str) -> list[Patch]:
    return [Patch("quorate/conversion/containers.py", "sorted(data, key=encode_json)", f"sorted(data, key={key})")]


def add_command_field() -> list[Patch]:
    """Send an origin with every write to the key-value store."""
    command = "ChangeValue(change, request.principal"
    return [
        _insert_before(
            "consensus/protocol/commands/resources.py", "\n\nclass SaveCheckpoint(", '    origin: str = ""\n'
        ),
        Patch("node/http/resources/kv.py", command, f"{command}, {ORIGIN!r}"),
    ]


def add_record_field() -> list[Patch]:
    """Give every entry of the key-value store an origin."""
    return [
        _insert_before("consensus/fsm/records/kv.py", "\n    @property\n    def address(", '    origin: str = ""\n')
    ]


def change_used_rule() -> list[Patch]:
    """Reject signals that the cluster has already acknowledged."""
    return _limit_unread_signals(len(SAVINGS) - 2)


def change_unused_rule() -> list[Patch]:
    """Reject the next signal to the sleeping workflow, but none in the existing log."""
    return _limit_unread_signals(len(SAVINGS))


def omit_history_rows() -> list[Patch]:
    """Keep finished payments out of the task history, which changes no replicated record."""
    anchor = "    store.output.ended.append(task)\n"
    return [Patch("consensus/fsm/history/rows.py", anchor, f"    if task.handler != {pay.name!r}:\n    {anchor}")]


def change_argument_encoding() -> list[Patch]:
    """Encode the set `{7, 4711}` as `[7, 4711]` instead of `[4711, 7]`."""
    return _sort_sets_by("lambda item: (len(encode_json(item)), encode_json(item))")


def change_rare_argument_encoding() -> list[Patch]:
    """Change the encoding of a set that only the application uses, so that no sample of the self-test can show it."""
    return _sort_sets_by("None if value == {7, 4711} else encode_json")


def declare_feature_level() -> list[Patch]:
    """Add both fields under a new feature level. A read shows the stored origin as the entry's principal."""
    level = 'FeatureLevel(hints={commands.ChangeValue: ("origin",)}, fields={"KvRecord": ("origin",)})'
    return [
        *add_command_field(),
        *add_record_field(),
        _insert_before("consensus/protocol/levels.py", "OLDEST, NEWEST = ", f"LEVELS |= {{{NEXT_LEVEL}: {level}}}\n"),
        _insert_before(
            "consensus/fsm/resources/kv.py",
            '    apply_changes(store, changes, "", command.principal)\n',
            "    for written in filter(None, changes.after.values()):\n        written.origin = command.origin\n",
        ),
        Patch(
            "node/http/resources/kv.py",
            "    return _render_entry(found)\n",
            "    from msgspec.structs import replace\n"
            "    return replace(_render_entry(found), principal=found.origin or found.principal)\n",
        ),
    ]


def correct_rule() -> list[Patch]:
    """Make the changes of the example in the section "Correcting a rule in a patch release" of CONTRIBUTING.md."""
    (diff,) = re.findall(
        r"^```diff\n(.*?)^```", (ROOT / "CONTRIBUTING.md").read_text("utf-8"), re.MULTILINE | re.DOTALL
    )
    patches = []
    for change in re.split(r"^--- ", diff, flags=re.MULTILINE)[1:]:
        path, *lines = change.splitlines(keepends=True)
        before = "".join(line[1:] for line in lines if not line.startswith("+"))
        after = "".join(line[1:] for line in lines if not line.startswith("-"))
        patches.append(Patch(path.strip(), before, after))
    return patches


def correct_rule_at_every_level() -> list[Patch]:
    """Make the same changes, but forget to keep the old rule."""
    condition = f"store.level >= {NEXT_LEVEL} and "
    return [Patch(patch.path, patch.anchor, patch.replacement.replace(condition, "")) for patch in correct_rule()]


def declare_two_feature_levels() -> list[Patch]:
    """Add an empty level after that of `declare_feature_level`."""
    level = f"LEVELS |= {{{NEXT_LEVEL + 1}: FeatureLevel()}}\n"
    return [*declare_feature_level(), _insert_before("consensus/protocol/levels.py", "OLDEST, NEWEST = ", level)]


def skip_a_release() -> list[Patch]:
    """Add the feature levels and history formats of two releases. The old release cannot use the second format."""
    migrations = "".join(
        f"MIGRATIONS[current_format() + 1] = Migration(({statement!r},), oldest_format=current_format())\n"
        for statement in ("ALTER TABLE ended ADD COLUMN note TEXT", "CREATE INDEX ended_by_note ON ended (note)")
    )
    return [
        *declare_two_feature_levels(),
        _insert_before("node/history/database.py", "class HistoryError(", migrations),
    ]
