# Three peers with TLS on one host. See deploy/README.md.
name: quorate

x-container: &container
  image: quorate:0.1.0
  pull_policy: never
  entrypoint: [quorate]
  user: "10001:10001"
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-peer: &peer
  <<: *container
  # The peers must not depend on each other, because none is ready until all have started.
  depends_on:
    setup: {condition: service_completed_successfully}
  init: true
  restart: unless-stopped
  # Keep this 10 s above `timeouts.shutdown_s` in cluster.yaml.
  stop_grace_period: 60s
  healthcheck:
    test:
      - CMD
      - python3
      - -c
      - |
        import ssl, urllib.request
        tls = ssl.create_default_context(cafile="/etc/quorate/secrets/ca.pem")
        no_proxy = urllib.request.ProxyHandler({})  # Docker may set HTTPS_PROXY in every container.
        opener = urllib.request.build_opener(no_proxy, urllib.request.HTTPSHandler(context=tls))
        opener.open("https://localhost:8101/readyz", timeout=3)
    interval: 10s
    timeout: 5s
    start_period: 60s

services:
  a:
    <<: *peer
    command: [peer, /etc/quorate/cluster.yaml, a]
    ports: ["127.0.0.1:8101:8101"]
    volumes:
      - ./cluster.yaml:/etc/quorate/cluster.yaml:ro
      - a-secrets:/etc/quorate/secrets:ro
      - a-data:/var/lib/quorate
  b:
    <<: *peer
    command: [peer, /etc/quorate/cluster.yaml, b]
    ports: ["127.0.0.1:8102:8101"]
    volumes:
      - ./cluster.yaml:/etc/quorate/cluster.yaml:ro
      - b-secrets:/etc/quorate/secrets:ro
      - b-data:/var/lib/quorate
  c:
    <<: *peer
    command: [peer, /etc/quorate/cluster.yaml, c]
    ports: ["127.0.0.1:8103:8101"]
    volumes:
      - ./cluster.yaml:/etc/quorate/cluster.yaml:ro
      - c-secrets:/etc/quorate/secrets:ro
      - c-data:/var/lib/quorate

  # Optional workers, which run the application in place of the peers. See docs/operations/worker-deployments.md.
  worker:
    <<: *container
    profiles: [worker]
    image: shop:1.0
    command: [worker, shop.tasks, --set=timeouts.shutdown_s=300, --http=127.0.0.1:8101]
    environment:
      QUORATE_ENDPOINTS: https://a:8101,https://b:8101,https://c:8101
      QUORATE_JOIN_TOKEN: ${WORKER_TOKEN:-}
    init: true
    restart: unless-stopped
    # Keep this 10 s above `timeouts.shutdown_s`.
    stop_grace_period: 310s
    healthcheck:
      test:
        - CMD
        - python3
        - -c
        - |
          import urllib.request
          urllib.request.build_opener(urllib.request.ProxyHandler({})).open("http://127.0.0.1:8101/readyz", timeout=3)
      interval: 10s
      timeout: 5s
      start_period: 60s

  # Root owns the secrets, and shares each peer's files with the peers' group. That needs no capability.
  setup:
    <<: *container
    user: "0:10001"
    entrypoint: [sh, /etc/quorate/setup.sh]
    network_mode: none
    volumes:
      - ./cluster.yaml:/etc/quorate/cluster.yaml:ro
      - ./setup.sh:/etc/quorate/setup.sh:ro
      - authority:/etc/quorate/secrets
      - a-secrets:/mnt/a
      - b-secrets:/mnt/b
      - c-secrets:/mnt/c

  # The CLI with the CA key and the administrator's certificate: docker compose run --rm admin status
  admin:
    <<: *container
    profiles: [admin]
    user: "0:10001"
    environment: {QUORATE_CLUSTER: /etc/quorate/cluster.yaml}
    volumes:
      - ./cluster.yaml:/etc/quorate/cluster.yaml:ro
      - authority:/etc/quorate/secrets

volumes:
  authority:
  a-secrets:
  b-secrets:
  c-secrets:
  a-data:
  b-data:
  c-data:
