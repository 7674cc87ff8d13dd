# A lone peer and a web server that share a Unix socket. See docs/operations/one-machine.md.
name: shop

x-container: &container
  # Your application's image, to which you have added Quorate as deploy/README.md shows.
  image: shop:latest
  init: true
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  peer:
    <<: *container
    entrypoint: [quorate]
    user: "10001:10001"
    command:
      - peer
      - --module=shop.tasks
      - --socket=/run/quorate/quorate.sock
      - --set=timeouts.shutdown_s=50
      # The port is for the dashboard. It requires a token but has no TLS, so it is published only on 127.0.0.1.
      # Remove these two options and `ports` if you do not need it.
      - --http=0.0.0.0:8101
      - --set=insecure=true
    environment: {QUORATE_DATA: /var/lib/quorate/a}
    ports: ["127.0.0.1:8101:8101"]
    volumes:
      - data:/var/lib/quorate
      - socket:/run/quorate
    # Keep this 10 s above `timeouts.shutdown_s`.
    stop_grace_period: 60s
    healthcheck:
      test: [CMD, quorate, status]
      interval: 60s
      timeout: 20s
      start_period: 60s

  web:
    <<: *container
    entrypoint: [python3, -m, shop.web]
    # Any user in the peer's group can use the socket.
    user: "1000:10001"
    environment: {QUORATE_ENDPOINTS: "unix:/run/quorate/quorate.sock"}
    ports: ["8000:8000"]
    volumes:
      - socket:/run/quorate:ro

volumes:
  data:
  socket:
