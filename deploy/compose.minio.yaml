# The replacement for MinIO's image, with an init script. See docs/guides/minio.md.
#
#   export COMPOSE_FILE=deploy/compose.minio.yaml
#   export MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=$(openssl rand -hex 16)    # Save the password.
#   docker compose up --detach
#
# S3 is at http://127.0.0.1:9000, and the console at http://127.0.0.1:9001.
name: sos-minio

services:
  minio:
    build: &build {context: .., target: minio}
    command: [server, /data, --console-address, ":9001"]
    environment: &root-keys
      MINIO_ROOT_USER: ${MINIO_ROOT_USER:?choose a name for the root user}
      MINIO_ROOT_PASSWORD: ${MINIO_ROOT_PASSWORD:?choose a password for the root user}
    # Both ports use plain HTTP. Set up TLS before you publish them beyond this machine.
    ports: ["127.0.0.1:9000:9000", "127.0.0.1:9001:9001"]
    volumes: ["data:/data"] # An empty volume, or that of a stopped MinIO.
    restart: unless-stopped
    # SOS logs each request, and the default driver keeps logs until the disk is full.
    logging: {driver: local}
    stop_grace_period: 60s
    healthcheck:
      test: [CMD, curl, --fail, --silent, --show-error, "http://127.0.0.1:9000/_sos/readyz"]
      interval: 5s
      timeout: 6s
      start_period: 24h # Leaves time for a conversion. The first success ends the period.

  init:
    build: *build
    environment: *root-keys
    depends_on: {minio: {condition: service_healthy}}
    command:
      - sh
      - -ec
      - |
        mc alias set store http://minio:9000 "$$MINIO_ROOT_USER" "$$MINIO_ROOT_PASSWORD"
        mc mb --ignore-existing store/photos

volumes:
  data:
