# One machine with four drives in MinIO mode. See docs/operating/drives.md.
#
# Mount the drives at /mnt/sos/d1 to d4, and only then give them to user 999. The bare mount points
# must stay unwritable for that user, because the container cannot see the host's /etc/fstab.
#
#   export COMPOSE_FILE=deploy/compose.drives.yaml
#   export MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=$(openssl rand -hex 16)    # Save the password.
#   docker compose up --detach --wait
#
# S3 is at http://127.0.0.1:9000, and the console at http://127.0.0.1:9001.
name: sos

services:
  sos:
    build: ..
    command: [server, "/mnt/sos/d{1...4}", --console-address, ":9001"]
    environment:
      SOS_DATA: /mnt/sos/d{1...4} # For commands such as `docker compose exec sos sos doctor`.
      MINIO_ROOT_USER: ${MINIO_ROOT_USER:?choose a name for the root user}
      MINIO_ROOT_PASSWORD: ${MINIO_ROOT_PASSWORD:?choose a password for the root user}
      # Buckets to create, such as photos,assets:public.
      MINIO_DEFAULT_BUCKETS: ${MINIO_DEFAULT_BUCKETS:-}
    # Both ports use plain HTTP. Set up TLS before you publish them beyond this machine.
    ports: ["127.0.0.1:9000:9000", "127.0.0.1:9001:9001"]
    # One volume for the parent lets the container start with a dead drive. Without rslave, it would
    # keep using a drive that the host has unmounted, and never see the replacement.
    volumes: ["/mnt/sos:/mnt/sos:rslave"]
    restart: unless-stopped
    # SOS logs each request, and the default driver keeps logs until the disk is full.
    logging: {driver: local}
    stop_grace_period: 60s
    healthcheck:
      test: [CMD, curl, --fail, --silent, --show-error, "http://127.0.0.1:9000/_sos/readyz"]
      interval: 5s
      timeout: 6s
      start_period: 24h # Leaves time for a migration. The first success ends the period.
