# The container image for an SOS node. See docs/operating/deploying.md. In the repository's root:
#   docker build -t sos .
#   docker run --detach --name sos -p 127.0.0.1:9000:9000 -v sos:/var/lib/sos sos
#   docker exec sos cat /var/lib/sos/root-keys
# The image that replaces MinIO's is the target `minio`. See docs/guides/minio.md.
#   docker build --target minio -t sos-minio .
# Another BASE must be Debian with Python 3.15 as `python3`, built with profile-guided optimization.
ARG BASE=docker.io/library/python:3.15-slim-bookworm
FROM $BASE AS runtime

# The base has no bytecode for the standard library, and a node may be unable to write any.
# Each process and each health check would then compile the modules that it imports.
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && python3 -m compileall -q -x '/(site-packages|test)/' \
        "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')" \
    && python3 -m venv /opt/sos
ENV PATH=/opt/sos/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

FROM runtime AS node
COPY requirements.lock /src/
RUN pip install --no-cache-dir --require-hashes -r /src/requirements.lock
COPY pyproject.toml README.md LICENSE /src/
COPY sos /src/sos
# Use the setuptools from requirements.lock. An isolated build would download it without a hash.
RUN pip install --no-cache-dir --no-deps --no-build-isolation --no-index /src && rm -rf /src

COPY deploy/container.toml /etc/sos-defaults.toml
COPY deploy/bin /usr/bin
# - A new volume inherits the mode of its mount point, so any user id can write to these four.
#   The files that SOS creates in them are private.
# - Setups for MinIO mount their certificates below /root.
# - Nodes record their addresses in /var/lib/sos-running, for commands and the health check.
# - Bash replaces itself with the last command of `sh -c 'a && b'`, so the node receives SIGTERM.
RUN groupadd --system --gid 999 sos \
    && useradd --system --uid 999 --gid sos --home-dir /var/lib/sos --shell /usr/sbin/nologin sos \
    && install -d -o sos -g sos -m 1777 /var/lib/sos /data /export /mnt/data \
    && chmod 755 /root /usr/bin/docker-entrypoint.sh /usr/bin/minio /usr/bin/mc \
    && chmod 644 /etc/sos-defaults.toml \
    && ln -s /opt/sos/bin/sos /usr/local/bin/sos \
    && ln -s /dev/shm /var/lib/sos-running \
    && ln -sf bash /bin/sh

ENV SOS_CONFIG=/etc/sos-defaults.toml
# Kubernetes' runAsNonRoot accepts only a numeric user.
USER 999
VOLUME /var/lib/sos /data
EXPOSE 9000 7000 7001 9400
STOPSIGNAL SIGTERM
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["serve", "--data", "/var/lib/sos"]

FROM runtime AS minio
# Health checks and init scripts call these programs. All users can write to new volumes, as above.
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        iproute2 jq netcat-openbsd procps wget \
    && rm -rf /var/lib/apt/lists/* \
    && install -d -m 1777 /data /export /mnt/data /bitnami/minio/data \
    && chmod 755 /root \
    && ln -sf bash /bin/sh
COPY deploy/minio/install-mc.sh /src/
RUN bash /src/install-mc.sh && rm -rf /src

COPY --from=node /opt/sos /opt/sos
COPY --from=node /etc/sos-defaults.toml /etc/
COPY deploy/bin/minio deploy/minio/bin /usr/bin/
RUN cd /usr/bin \
    && chmod 755 docker-entrypoint.sh minio minio-from-variables sos-health \
    && ln -s /opt/sos/bin/sos /usr/local/bin/sos \
    && ln -s /dev/shm /var/lib/sos-running \
    && mkdir -p /opt/bitnami/minio/bin /opt/bitnami/minio-client/bin /opt/bitnami/scripts/minio \
    && mkdir /opt/bin \
    && ln -s /usr/bin/minio /opt/bin/ \
    && ln -s /usr/bin/minio /opt/bitnami/minio/bin/ \
    && ln -s /usr/bin/mc /opt/bitnami/minio-client/bin/ \
    && ln -s /usr/bin/docker-entrypoint.sh /opt/bitnami/scripts/minio/entrypoint.sh \
    && ln -s /usr/bin/minio-from-variables /opt/bitnami/scripts/minio/run.sh

# mc needs a writable directory, and a user id that the image does not know has no home.
ENV SOS_CONFIG=/etc/sos-defaults.toml MC_CONFIG_DIR=/tmp/.mc
ENV MINIO_DEFAULT_SECRETS=on
VOLUME /data
EXPOSE 9000
# The start period leaves time for a conversion. The first success ends it.
HEALTHCHECK --interval=10s --timeout=15s --start-period=168h CMD ["sos-health"]
ENTRYPOINT ["docker-entrypoint.sh"]

# A build without a target makes the last stage.
FROM node
