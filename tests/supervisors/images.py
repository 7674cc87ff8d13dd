"""Build the images of deploy/README.md on a host with Docker."""

import re

from tests.deploy.files import DEPLOY_GUIDE, find_block
from tests.supervisors.application import write_project
from tests.supervisors.hosts import Host

RECIPE = find_block(DEPLOY_GUIDE, "Docker", "FROM")

# The hosts reach no registry, so this image takes the name of the official one.
BASE_IMAGE = """
FROM scratch
ADD python.tar /
COPY index /srv/index
COPY pip.conf /etc/
RUN python3 -m venv /usr/local
"""

# Following the recipe again would install all of Quorate's dependencies again.
NEXT_RELEASE = """
FROM shop:1.0
USER 0
COPY . .
RUN pip install --no-cache-dir .
USER 1000
"""


def build_images(host: Host) -> None:
    """Build Quorate's image, and `shop:1.0` and `shop:1.1`, to which the recipe has added Quorate."""
    (base,) = re.findall(r"^FROM (\S+)", RECIPE)
    host.write("/root/base/Dockerfile", BASE_IMAGE)
    host.run(f"cp -r /python.tar /srv/index /etc/pip.conf base; docker build --tag {base} base")
    host.run("cd /srv/checkout\n" + find_block(DEPLOY_GUIDE, "Docker", "docker build"))
    for version, dockerfile in (("1.0", RECIPE), ("1.1", NEXT_RELEASE)):
        write_project(host.path(f"/root/shop-{version}"), version)
        host.write(f"/root/shop-{version}/Dockerfile", dockerfile)
        host.run(f"cp quorate-*.whl shop-{version}; docker build --tag shop:{version} shop-{version}")
    host.run("docker tag shop:1.0 shop")
