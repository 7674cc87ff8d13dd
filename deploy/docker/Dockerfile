# Build from the root of the checkout: docker build -f deploy/docker/Dockerfile -t quorate:0.1.0 .
ARG BASE=python:3.13-slim

FROM ${BASE} AS build
COPY . /src
RUN python3 -m venv /opt/quorate \
    && /opt/quorate/bin/pip install --no-cache-dir --constraint /src/.ci/constraints.txt /src

FROM ${BASE}
COPY --from=build /opt/quorate /opt/quorate
# A new named volume takes its owner from the directory in the image.
RUN groupadd --gid 10001 quorate \
    && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/quorate --shell /usr/sbin/nologin quorate \
    && install -d -o 10001 -g 10001 -m 700 /var/lib/quorate \
    && install -d -o 10001 -g 10001 -m 750 /run/quorate
ENV PATH=/opt/quorate/bin:$PATH
# Kubernetes can enforce `runAsNonRoot` only for a numeric user.
USER 10001:10001
EXPOSE 7101 8101
ENTRYPOINT ["quorate"]
CMD ["--help"]
