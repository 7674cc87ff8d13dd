"""Read the files in `deploy/` and the guides that use them."""

import re
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
CLUSTER_GUIDE = (ROOT / "docs/operations/deployment.md").read_text("utf-8")
LONE_GUIDE = (ROOT / "docs/operations/one-machine.md").read_text("utf-8")
WORKER_GUIDE = (ROOT / "docs/operations/worker-deployments.md").read_text("utf-8")
DEPLOY_GUIDE = (DEPLOY / "README.md").read_text("utf-8")
KUBERNETES_OBJECTS = list(yaml.safe_load_all((DEPLOY / "kubernetes/manifests.yaml").read_text("utf-8")))
(STATEFUL_SET,) = [each for each in KUBERNETES_OBJECTS if each["kind"] == "StatefulSet"]
DEPLOYMENT = yaml.safe_load((DEPLOY / "kubernetes/workers.yaml").read_text("utf-8"))
SCALED_OBJECT = yaml.safe_load((DEPLOY / "kubernetes/autoscaling.yaml").read_text("utf-8"))


def find_block(page: str, heading: str, start: str = "") -> str:
    """Return the first code block after a heading that begins with `start`."""
    blocks = re.findall(r"^```\w+\n(.*?)^```", page.split(f"# {heading}\n")[1], re.DOTALL | re.MULTILINE)
    return str(next(text for text in blocks if text.startswith(start)))


def read_service(name: str) -> dict[str, str]:
    """Return the settings of a unit. The keys of its sections do not overlap."""
    return dict(re.findall(r"^(\w+)=(.*)", (DEPLOY / "systemd" / name).read_text("utf-8"), re.MULTILINE))
