# Adds mutual TLS to a new cluster from compose.yaml:
#
#   quorate certs create n1=n1 n2=n2 n3=n3
#   mkdir -p deploy/certs && sudo cp -r certs/n? deploy/certs && sudo chown -R 65532 deploy/certs
#   docker compose -f deploy/compose.yaml -f deploy/compose.tls.yaml up --build -d
#   quorate --certs certs/root put greeting hello
#
# After a renewal or a revocation, repeat the second line.

x-tls: &tls
  QUORATE_CERTS: /etc/quorate-tls
  QUORATE_INITIAL_CLUSTER: n1=https://n1:2380,n2=https://n2:2380,n3=https://n3:2380
  QUORATE_LISTEN_CLIENT_URLS: https://0.0.0.0:2379
  QUORATE_LISTEN_PEER_URLS: https://0.0.0.0:2380

services:
  n1:
    environment:
      <<: *tls
      QUORATE_INITIAL_ADVERTISE_PEER_URLS: https://n1:2380
      QUORATE_ADVERTISE_CLIENT_URLS: https://n1:2379
    volumes: ["./certs/n1:/etc/quorate-tls:ro"]
  n2:
    environment:
      <<: *tls
      QUORATE_INITIAL_ADVERTISE_PEER_URLS: https://n2:2380
      QUORATE_ADVERTISE_CLIENT_URLS: https://n2:2379
    volumes: ["./certs/n2:/etc/quorate-tls:ro"]
  n3:
    environment:
      <<: *tls
      QUORATE_INITIAL_ADVERTISE_PEER_URLS: https://n3:2380
      QUORATE_ADVERTISE_CLIENT_URLS: https://n3:2379
    volumes: ["./certs/n3:/etc/quorate-tls:ro"]
