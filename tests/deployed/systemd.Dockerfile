# A Debian system that boots with systemd, and has SOS where the units expect it.
# BASE must have the Python that /opt/sos links to.
ARG BASE
FROM $BASE
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends systemd \
    && rm -rf /var/lib/apt/lists/* /etc/systemd/system/timers.target.wants
COPY --from=localhost/sos /opt/sos /opt/sos
