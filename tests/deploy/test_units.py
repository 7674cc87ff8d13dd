"""Check that the systemd units and the guides' overrides agree. `tests/supervisors` runs them."""

import re

from tests.deploy.files import LONE_GUIDE, ROOT, read_service


def test_unit_has_the_same_restrictions_as_that_for_clusters() -> None:
    lone, member = map(read_service, ("quorate.service", "quorate@.service"))
    assert {key for key, value in member.items() if lone.get(key) != value} == {"Description", "ExecStart"}


def test_django_override_changes_only_the_environment_and_the_module() -> None:
    service = read_service("quorate.service")
    for key in ("ExecStart", "ExecReload"):
        (override,) = re.findall(rf"^{key}=(.+)", LONE_GUIDE, re.MULTILINE)
        command = service[key].replace("/opt/quorate", "/srv/shop/.venv")
        assert override == command.replace("shop.tasks", "quorate.contrib.django")


def test_upgrade_override_moves_both_commands_to_the_new_environment() -> None:
    page = (ROOT / "docs/operations/upgrades.md").read_text("utf-8")
    service = read_service("quorate@.service")
    for key in ("ExecStart", "ExecReload"):
        command = service[key].replace("/opt/quorate", "/opt/quorate-0.2.0")
        assert f"{key}=\n{key}={command}\n" in page
