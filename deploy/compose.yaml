# Three members on one machine, each with a volume and an address of its own:
#
#   docker compose -f deploy/compose.yaml up --build -d
#   quorate --endpoints 127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379 status
#
# Use this only for evaluation and tests: a failure of this machine affects all three members.

x-member: &member
  image: ${QUORATE_IMAGE:-quorate}
  restart: unless-stopped
  # Allows time for a leadership transfer.
  stop_grace_period: 30s
  healthcheck:
    # The check is a read that a majority must confirm.
    test: ["CMD", "quorate", "probe"]
    interval: 5s
    timeout: 5s
    retries: 6
    start_period: 10s

x-environment: &environment
  QUORATE_INITIAL_CLUSTER: n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380
  QUORATE_INITIAL_CLUSTER_TOKEN: compose
  # Only this machine reaches the published ports. Elsewhere, set QUORATE_ROOT_PASSWORD instead.
  ALLOW_NONE_AUTHENTICATION: "yes"
  # Probes and Prometheus need no credentials at this URL.
  QUORATE_LISTEN_METRICS_URLS: http://0.0.0.0:2381

services:
  n1:
    <<: *member
    # The other members use this image. Parallel builds of one tag can collide.
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    environment:
      <<: *environment
      QUORATE_NAME: n1
      QUORATE_INITIAL_ADVERTISE_PEER_URLS: http://n1:2380
      QUORATE_ADVERTISE_CLIENT_URLS: http://n1:2379
    ports: ["127.0.0.1:${QUORATE_PORT_1:-2379}:2379"]
    volumes: ["n1:/var/lib/quorate"]
  n2:
    <<: *member
    pull_policy: never
    environment:
      <<: *environment
      QUORATE_NAME: n2
      QUORATE_INITIAL_ADVERTISE_PEER_URLS: http://n2:2380
      QUORATE_ADVERTISE_CLIENT_URLS: http://n2:2379
    ports: ["127.0.0.1:${QUORATE_PORT_2:-22379}:2379"]
    volumes: ["n2:/var/lib/quorate"]
  n3:
    <<: *member
    pull_policy: never
    environment:
      <<: *environment
      QUORATE_NAME: n3
      QUORATE_INITIAL_ADVERTISE_PEER_URLS: http://n3:2380
      QUORATE_ADVERTISE_CLIENT_URLS: http://n3:2379
    ports: ["127.0.0.1:${QUORATE_PORT_3:-32379}:2379"]
    volumes: ["n3:/var/lib/quorate"]

volumes:
  n1:
  n2:
  n3:
