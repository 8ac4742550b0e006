# The container image for an SOS node. Build it from the root of the repository:
#   docker build -t sos .
#   docker run --detach --name sos -p 127.0.0.1:9000:9000 -v sos:/var/lib/sos sos
#   docker exec sos cat /var/lib/sos/root-keys
FROM python:3.12-slim
RUN useradd --system --uid 999 --home-dir /var/lib/sos --create-home --shell /usr/sbin/nologin sos
COPY requirements.lock pyproject.toml README.md LICENSE /src/
RUN pip install --no-cache-dir --require-hashes -r /src/requirements.lock
COPY sos /src/sos
# Use the setuptools from requirements.lock. An isolated build would download it without a hash.
RUN pip install --no-cache-dir --no-deps --no-build-isolation --no-index /src && rm -rf /src
COPY deploy/container.toml /etc/sos-defaults.toml
RUN chmod 644 /etc/sos-defaults.toml
ENV SOS_CONFIG=/etc/sos-defaults.toml
# Kubernetes' runAsNonRoot accepts only a numeric user.
USER 999
VOLUME /var/lib/sos
EXPOSE 9000 7000 7001 9400
STOPSIGNAL SIGTERM
ENTRYPOINT ["sos"]
CMD ["serve", "--data", "/var/lib/sos"]
