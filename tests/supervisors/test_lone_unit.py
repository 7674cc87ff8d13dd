"""Follow docs/operations/one-machine.md under systemd."""

import json
import re
import shlex
from typing import Any

import pytest

from tests.deploy.files import LONE_GUIDE, WORKER_GUIDE, find_block
from tests.supervisors.application import GATE, write_project
from tests.supervisors.conftest import Boot
from tests.supervisors.hosts import Host

CAUSE = "No module named 'missing_library'"
(ENDPOINTS,) = re.findall(r"Set `(QUORATE_ENDPOINTS=\S+)` for the web server", LONE_GUIDE)
(DATA,) = re.findall(r"also set `(QUORATE_DATA=\S+)`", LONE_GUIDE)
INSTALL = find_block(LONE_GUIDE, "systemd", "# As root")
ENABLE = find_block(LONE_GUIDE, "systemd", "systemctl")
RESTART = find_block(LONE_GUIDE, "Deploying code", "systemctl restart")
RELOAD = find_block(LONE_GUIDE, "Deploying code")


def as_user(user: str, script: str) -> str:
    return f"cd /tmp; {ENDPOINTS} {DATA} runuser -u {user} -- sh -ec {shlex.quote(script)}"


def ask(host: Host, arguments: str) -> Any:
    """Run a command as the web server's user, and return its JSON output."""
    return json.loads(host.run(as_user("www-data", f"quorate {arguments} -o json")))


def install_shop(host: Host, version: str) -> None:
    host.run(f"pip install shop-{version}-py*.whl")


@pytest.fixture
def host(boot: Boot) -> Host:
    return boot("lone")


def test_start_reports_a_failure_or_returns_when_the_peer_listens(host: Host) -> None:
    host.run(INSTALL)
    install_shop(host, "1.2")
    for command in (ENABLE, "systemctl restart quorate"):
        failure = host.call(command)
        assert (failure.returncode, "Job for quorate.service failed" in failure.stderr) == (1, True)
    host.wait_for(f'journalctl -u quorate -p err | grep "{CAUSE}"')

    install_shop(host, "1.0")
    for verb in ("start", "restart"):
        host.run(f"systemctl {verb} quorate; curl -fsS --unix-socket /run/quorate/quorate.sock localhost/livez")

    install_shop(host, "1.2")
    failure = host.call(RESTART.replace("--retry 6", "--retry 2"))
    assert (failure.returncode, "503" in failure.stderr) == (22, True), "a peer with data starts, but is not ready"
    host.run(f'journalctl -u quorate -p err | grep "worker_start_failed.*{CAUSE}"')
    install_shop(host, "1.0")
    host.run(RESTART)

    host.run("systemctl kill --kill-whom=main --signal=KILL quorate")
    host.wait_for(as_user("www-data", "quorate submit shop.version --wait"))
    host.run("systemctl stop quorate")
    assert host.run("systemctl show quorate --property=Result --value") == "success\n"
    assert host.run("find /proc -maxdepth 1 -user quorate") == ""


def test_reload_interrupts_no_task_and_reports_broken_code(host: Host) -> None:
    host.run(INSTALL + ENABLE)
    main_pid = host.run("systemctl show quorate --property=MainPID --value").strip()
    long_task = ask(host, "submit shop.wait")["id"]
    host.wait_for(as_user("www-data", f"quorate task show {long_task} | grep running"))

    install_shop(host, "1.2")
    assert host.call(RELOAD).returncode == 1
    assert ask(host, "submit shop.version --wait")["result"] == "1.0"
    ask(host, "submit shop.log --wait")
    host.wait_for("journalctl -u quorate | grep 'routine line 19'")
    assert CAUSE in host.run("systemctl status quorate"), "later log lines must not displace the cause"
    warnings = host.run("journalctl -u quorate -p warning")
    assert all(text in warnings for text in ("reload_failed", CAUSE, "low stock", "second line"))
    assert not any(text in warnings for text in ("routine line", "reload_started", "<3>", "<4>"))

    install_shop(host, "1.1")
    host.run(RELOAD)
    assert CAUSE not in host.run("systemctl status quorate --lines=0")
    assert ask(host, "submit shop.version --wait")["result"] == "1.1"
    host.run(f"touch {GATE}")
    host.wait_for(as_user("www-data", f"quorate task show {long_task} | grep succeeded"))
    task = ask(host, f"task show {long_task}")
    assert (task["result"], task["attempt"]) == ("1.0", 1)

    refusal = host.call(as_user("www-data", f"quorate cluster reload --pid {main_pid}"))
    assert "only root and the peer's own user" in refusal.stderr


def test_unit_confines_handlers_and_supports_the_commands_of_the_guide(host: Host) -> None:
    host.run(INSTALL + ENABLE)
    task = ask(host, "submit shop.inspect --wait")
    writable = ["/var/tmp", "/tmp", "/var/lib/quorate"]
    assert task["result"] == {"is_root": False, "writable": writable, "can_unshare": False}
    assert "Permission denied" in host.call(as_user("nobody", "quorate status")).stderr
    assert "Permission denied" in host.call(as_user("www-data", "ls /var/lib/quorate")).stderr
    assert host.run("journalctl -u quorate -p warning --quiet") == ""
    host.run(as_user("quorate", find_block(LONE_GUIDE, "One machine", "quorate status")))

    host.run(as_user("quorate", find_block(LONE_GUIDE, "Backup and restore")))
    host.run("systemctl stop quorate")
    host.run(as_user("quorate", find_block(LONE_GUIDE, "Backup and restore", "mv ")))
    host.run("systemctl start quorate")
    assert ask(host, f"task show {task['id']}")["state"] == "succeeded"


def test_override_runs_release_directories_as_the_web_user(host: Host) -> None:
    for version in ("2.0", "2.1"):
        write_project(host.path(f"/srv/shop/{version}"), version)
    host.run("mkdir /srv/shop/.venv; ln -s /opt/quorate/bin /srv/shop/.venv; ln -s 2.0 /srv/shop/current")
    host.run("chown -R www-data /srv/shop; pip uninstall --yes shop")
    host.run(re.sub(r"^user(add|mod) .*", "", INSTALL, flags=re.MULTILINE))
    override = find_block(LONE_GUIDE, "systemd", "[Service]").replace("quorate.contrib.django", "shop.tasks")
    override = override.replace("WorkingDirectory=/srv/shop", "WorkingDirectory=/srv/shop/current")
    host.run(f"printf %s {shlex.quote(override)} | systemctl edit --stdin quorate")
    host.run(ENABLE)
    assert "/srv/shop" in ask(host, "submit shop.inspect --wait")["result"]["writable"]

    host.run(f"ln -sfn 2.1 /srv/shop/current; {RELOAD}")
    assert ask(host, "submit shop.version --wait")["result"] == "2.1"


def test_first_example_of_the_worker_guide_runs_a_workflow_on_a_worker(boot: Boot) -> None:
    host = boot("laptop")
    host.run("mkdir example; cd example; quorate init")
    for start, until in (("quorate peer", "quorate status"), ("export", "quorate member list | grep -w worker")):
        terminal = shlex.quote(find_block(WORKER_GUIDE, "Worker deployments", start))
        host.run(f"cd example; systemd-run --same-dir --setenv=PATH --expand-environment=no sh -ec {terminal}")
        host.wait_for(f"cd example; {until}", QUORATE_DATA="data")
    host.wait_for(
        "cd example; " + find_block(WORKER_GUIDE, "Worker deployments", "quorate submit").strip() + " | grep 59.97"
    )
