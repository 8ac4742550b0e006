# Three nodes on one machine, for trying it out: docker compose -f docs/deploy/compose.yaml up
# For a real cluster run one node per machine; the settings are the same.
# A fourth node gets SOS_JOIN and SOS_LISTEN in place of SOS_SEEDS.
x-node: &node
  build:
    context: ../..
    dockerfile: docs/deploy/Dockerfile
  restart: on-failure
  stop_grace_period: 20s
  environment: &environment
    SOS_CLUSTER_KEY: ${SOS_CLUSTER_KEY:?set SOS_CLUSTER_KEY to a secret of your own}
    SOS_ROOT_ACCESS_KEY: ${SOS_ROOT_ACCESS_KEY:-}
    SOS_ROOT_SECRET_KEY: ${SOS_ROOT_SECRET_KEY:-}
    SOS_SEEDS: n1=n1:7000,n2=n2:7000,n3=n3:7000
    SOS_S3: 0.0.0.0:9000
    SOS_ADMIN: 127.0.0.1:9400
  healthcheck:
    test: ["CMD", "python", "-c", "import urllib.request as u; u.urlopen('http://127.0.0.1:9400/readyz', timeout=5)"]
    interval: 5s
    timeout: 6s
    start_period: 20s

services:
  n1:
    <<: *node
    environment: {<<: *environment, SOS_NAME: n1}
    ports: ["9000:9000"]
    volumes: ["n1:/var/lib/sos"]
  n2:
    <<: *node
    environment: {<<: *environment, SOS_NAME: n2}
    ports: ["9001:9000"]
    volumes: ["n2:/var/lib/sos"]
  n3:
    <<: *node
    environment: {<<: *environment, SOS_NAME: n3}
    ports: ["9002:9000"]
    volumes: ["n3:/var/lib/sos"]

volumes:
  n1:
  n2:
  n3:
