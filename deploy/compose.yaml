# Three nodes on one machine, for evaluation. A production cluster uses the same settings, with one
# node per machine.
#
#   export COMPOSE_FILE=deploy/compose.yaml SOS_CLUSTER_KEY=$(openssl rand -hex 32)    # Save this key.
#   docker compose up --detach --wait                    # S3 at http://127.0.0.1:9000, 9001 and 9002
#   docker compose exec n1 cat /var/lib/sos/root-keys    # Prints the S3 credentials.
#   docker compose exec n1 sos doctor                    # Commands that make changes need
#                                                        # --data /var/lib/sos
#
# This file does not publish the console. compose.single.yaml does.
#
# For a fourth node, set SOS_JOIN instead of SOS_SEEDS, and put its host name in SOS_LISTEN.
x-node: &node
  build: ..
  # With on-failure, the nodes would stay down after a reboot.
  restart: unless-stopped
  # SOS logs each request, and the default driver keeps logs until the disk is full.
  logging: {driver: local}
  stop_grace_period: 60s
  environment: &environment
    SOS_CLUSTER_KEY: ${SOS_CLUSTER_KEY:?set SOS_CLUSTER_KEY to a secret of your own}
    SOS_ROOT_ACCESS_KEY: ${SOS_ROOT_ACCESS_KEY:-}
    SOS_ROOT_SECRET_KEY: ${SOS_ROOT_SECRET_KEY:-}
    # Buckets to create, such as photos,logs. A node is healthy only once they exist.
    SOS_BUCKETS: ${SOS_BUCKETS:-}
    SOS_SEEDS: n1=n1:7000,n2=n2:7000,n3=n3:7000
    # Listen on all interfaces, because a container's address can change while it runs.
    SOS_LISTEN: 0.0.0.0:7000
    SOS_S3: 0.0.0.0:9000
    SOS_ADMIN: 127.0.0.1:9400
  healthcheck:
    test: [CMD, curl, --fail, --silent, --show-error, "http://127.0.0.1:9400/readyz"]
    interval: 5s
    timeout: 6s
    start_period: 24h # Leaves time for a migration. The first success ends the period.

services:
  n1:
    <<: *node
    environment: {<<: *environment, SOS_NAME: n1}
    ports: ["127.0.0.1:9000:9000"]
    volumes: ["n1:/var/lib/sos"]
  n2:
    <<: *node
    environment: {<<: *environment, SOS_NAME: n2}
    ports: ["127.0.0.1:9001:9000"]
    volumes: ["n2:/var/lib/sos"]
  n3:
    <<: *node
    environment: {<<: *environment, SOS_NAME: n3}
    ports: ["127.0.0.1:9002:9000"]
    volumes: ["n3:/var/lib/sos"]

volumes:
  n1:
  n2:
  n3:
