# One node in MinIO mode, with the console.
#
#   export COMPOSE_FILE=deploy/compose.single.yaml
#   export MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=$(openssl rand -hex 16)    # Save the password.
#   docker compose up --detach --wait
#
# S3 is at http://127.0.0.1:9000, and the console at http://127.0.0.1:9001.
name: sos

services:
  sos:
    build: ..
    command: [server, /data, --console-address, ":9001"]
    environment:
      MINIO_ROOT_USER: ${MINIO_ROOT_USER:?choose a name for the root user}
      MINIO_ROOT_PASSWORD: ${MINIO_ROOT_PASSWORD:?choose a password for the root user}
      # Buckets to create, such as photos,assets:public.
      MINIO_DEFAULT_BUCKETS: ${MINIO_DEFAULT_BUCKETS:-}
    # Both ports use plain HTTP. Set up TLS before you publish them beyond this machine.
    ports: ["127.0.0.1:9000:9000", "127.0.0.1:9001:9001"]
    volumes: ["data:/data"]
    restart: unless-stopped
    # SOS logs each request, and the default driver keeps logs until the disk is full.
    logging: {driver: local}
    stop_grace_period: 60s
    healthcheck:
      test: [CMD, curl, --fail, --silent, --show-error, "http://127.0.0.1:9000/_sos/readyz"]
      interval: 5s
      timeout: 6s
      start_period: 24h # Leaves time for a migration. The first success ends the period.

volumes:
  data:
