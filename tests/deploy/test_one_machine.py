"""Run the systemd unit and the Compose file of a lone peer, with a web server that has another user."""

import re
import shlex
from pathlib import Path

import pytest
import yaml

from tests.deploy.hosts import DEPLOY, Host, Network, confine
from tests.deploy.test_containers import compose_script
from tests.deploy.test_guide import read_service
from tests.live.processes import ROOT

PAGE = (ROOT / "docs" / "operations" / "one-machine.md").read_text("utf-8")
SERVICES = yaml.safe_load((DEPLOY / "compose" / "one-machine.yaml").read_text("utf-8"))["services"]
TASKS = "import os, quorate\n\n@quorate.task('shop.find_user')\ndef find_user():\n    return os.getuid()\n"
WEB = "import os; from shop.tasks import find_user; print(find_user.submit().result() not in (0, os.getuid()))"


@pytest.fixture
def host(network: Network) -> Host:
    host = network.workstation
    host.run("mount -t tmpfs empty /run")
    host.write("/opt/quorate/lib/shop/tasks.py", TASKS)
    host.write("/opt/quorate/lib/shop/web.py", WEB)
    return host


def test_unit_has_the_same_restrictions_as_that_for_clusters() -> None:
    lone, member = (read_service(DEPLOY / "systemd" / name) for name in ("quorate.service", "quorate@.service"))
    assert {key for key, value in member.items() if lone.get(key) != value} == {"Description", "ExecStart"}


def test_django_override_changes_only_the_environment_and_the_module() -> None:
    (override,) = re.findall(r"^ExecStart=(.+)", PAGE, re.MULTILINE)
    command = read_service(DEPLOY / "systemd" / "quorate.service")["ExecStart"]
    assert override == command.replace("/opt/quorate", "/srv/shop/.venv").replace(
        "shop.tasks", "quorate.contrib.django"
    )
    (override,) = re.findall(r"^ExecReload=(.+)", PAGE, re.MULTILINE)
    command = read_service(DEPLOY / "systemd" / "quorate.service")["ExecReload"]
    assert override == command.replace("/opt/quorate", "/srv/shop/.venv")


@pytest.mark.slow
def test_unit_serves_the_web_user_and_no_other(host: Host) -> None:
    host.write("/opt/quorate/bin/systemctl", '#!/bin/sh\necho "$@" >> systemctl.log\n', 0o755)
    host.run("id www-data || useradd --system www-data")
    install, enable = re.findall(r"^```sh\n((?:# As root|systemctl enable).*?)^```", PAGE, re.DOTALL | re.MULTILINE)
    host.run(install + enable)
    unit = (host.directory / "systemctl.log").read_text().removeprefix("enable --now ").strip()
    service = read_service(host.path(f"/etc/systemd/system/{unit}.service"))
    mounts = []
    for key, parent in (("StateDirectory", "/var/lib"), ("RuntimeDirectory", "/run")):
        directory = f"{parent}/{service[key]}"
        host.run(f"install -d -o {service['User']} -g {service['Group']} -m {service[f'{key}Mode']} {directory}")
        mounts.append((Path(directory), directory, "rw"))
    script = confine(shlex.split(service["ExecStart"]), f"{service['User']}:{service['Group']}", mounts)
    process = host.start(f"umask {service['UMask']}; {script}")

    (variable,) = re.findall(r"Set `(QUORATE_ENDPOINTS=\S+)` for the web server", PAGE)
    host.wait_for(f"grep -q ' serving ' {host.directory}/service.log")
    assert host.run(f"cd /; {variable} runuser -u www-data -- python3 -m shop.web") == "True\n"
    assert "Permission denied" in host.call(f"cd /; {variable} runuser -u nobody -- quorate status").stderr
    assert "Permission denied" in host.call("runuser -u www-data -- ls /var/lib/quorate").stderr
    reload = service["ExecReload"].replace("$MAINPID", str(process.pid))
    assert "only root and the peer's own user" in host.call(f"cd /; runuser -u www-data -- {reload}").stderr
    host.run(f"cd /; runuser -u {service['User']} -- {reload}")
    process.terminate()
    assert process.wait(float(service["TimeoutStopSec"])) == 0


@pytest.mark.slow
def test_containers_share_the_socket_and_the_port_requires_a_token(host: Host, tmp_path: Path) -> None:
    def script(name: str, command: list[str]) -> str:
        return compose_script(SERVICES[name], tmp_path / "volumes", command)

    host.run(script("peer", ["true"]))  # Create the mount points before two commands race to do so.
    host.start(script("peer", SERVICES["peer"]["entrypoint"] + SERVICES["peer"]["command"]))
    host.wait_for(f"grep -q ' serving ' {host.directory}/service.log")
    host.run(script("peer", SERVICES["peer"]["healthcheck"]["test"][1:]))
    assert host.run(script("web", SERVICES["web"]["entrypoint"])) == "True\n"

    backup = f"curl -fsS -o /dev/null http://{host.address}:8101/v1/snapshot"
    assert "401" in host.call(backup).stderr
    (create_token,) = re.findall(r"exec peer (.*)", PAGE)
    token = host.run(script("peer", create_token.split())).strip()
    host.wait_for(f"{backup} --oauth2-bearer {token}")
    (warning,) = re.findall("config_warning.*", host.log())
    assert "unencrypted" in warning
