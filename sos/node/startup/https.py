"""Keeps the certificate of ``--https`` valid for the node's names.

The gateways and the admin process reload the file as they do any other certificate.
"""

import os
import socket
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from sos.base.crypto.certificate_authority import CertifiedKey, fingerprint, new_authority
from sos.base.errors import FatalStop, StartRefused
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import SystemClock
from sos.config.https_files import HttpsFiles
from sos.config.model import Config
from sos.config.parsers import parse_certificate_host
from sos.net.address import ANY_HOSTS
from sos.net.binding import machine_addresses
from sos.net.generated_certificate import Authority, AuthorityNotValid, write_pem

_CHECK_INTERVAL_S: Final = 60.0  # An address from DHCP may arrive after the node has started.
_ADDRESSES_MAX: Final = 64  # A host of containers can have thousands.


def prepare_certificate(config: Config) -> None:
    """Create or renew the files, and log how to trust them. Raises: StartRefused."""
    files = HttpsFiles.of(config.node.data)
    try:
        if omitted := _update(config):
            advice = f"if clients use these hosts, delete {files.ca_key}, restart, and trust anew"
            log.warning("https.hosts.omitted", hosts=",".join(omitted), advice=advice)
        log.info(
            "https.authority",
            certificate=files.ca,
            sha256=fingerprint(Path(files.ca).read_bytes()),
            advice="import this file into your browser, and name it in AWS_CA_BUNDLE",
        )
    except ValueError as error:
        if isinstance(error, AuthorityNotValid) and os.access(files.server, os.R_OK):
            # Clients judge the present certificate by their own clocks.
            log.warning("https.renewal.failed", reason=str(error))
            return
        raise StartRefused(
            f"--https: {error}; correct that, or delete the file to create a new authority, which "
            "clients must then trust"
        ) from error
    except (OSError, FatalStop) as error:
        if not os.access(files.server, os.R_OK):
            raise StartRefused(f"--https: cannot create {files.server}: {error}") from error
        log.warning("https.renewal.failed", reason=str(error))  # A full disk still serves reads.


def common_authority(config: Config, found: list[bytes]) -> bytes:
    """Return the valid authority that most drives have, or a new one. Raises: StartRefused."""
    for pem in sorted(filter(None, found), key=found.count, reverse=True):
        with suppress(ValueError):
            CertifiedKey.parse(pem, "ca.key")
            return pem
    if any(found):
        raise StartRefused("--https: tls/ca.key is damaged on every drive; delete it on each")
    now = datetime.fromtimestamp(SystemClock().wall_ms() / 1000, UTC)
    return new_authority(now, list(dict.fromkeys(_hosts(config)))).secret_pem()


def install_authority(config: Config, pem: bytes) -> None:
    """Give this node the authority of all drives. Raises: OSError, FatalStop."""
    path = HttpsFiles.of(config.node.data).ca_key
    if not os.path.exists(path) or Path(path).read_bytes() != pem:
        write_pem(path, pem)


def keep_renewed(config: Config, later: Callable[[float, Callable[[], None]], object]) -> None:
    """Check the certificate periodically. ``later`` runs an action after a delay in seconds."""

    def check() -> None:
        try:
            # Only a start may create an authority, because clients would then refuse the node.
            os.stat(HttpsFiles.of(config.node.data).ca_key)
            _update(config)
        except (OSError, ValueError, FatalStop) as error:
            log.warning("https.renewal.failed", reason=str(error))
        later(_CHECK_INTERVAL_S, check)

    later(_CHECK_INTERVAL_S, check)


def _update(config: Config) -> list[str]:
    """Return the hosts that the certificate must omit. Raises: OSError, FatalStop, ValueError."""
    files = HttpsFiles.of(config.node.data)
    wanted = list(dict.fromkeys(_hosts(config)))
    # Clients check the certificate against the real time, even if a test shifts the node's clock.
    now = datetime.fromtimestamp(SystemClock().wall_ms() / 1000, UTC)
    authority = Authority(files.ca_key, now, wanted)
    hosts = list(filter(authority.may_sign, wanted))
    if refused := [host for host in config.node.https_names if host not in hosts]:
        raise ValueError(f"{files.ca_key} was made for other names than {', '.join(refused)}")
    authority.publish(files.ca)
    if authority.ensure_issued(files.server, hosts):
        log.info("https.issued", hosts=",".join(hosts))
    return [host for host in wanted if host not in hosts]


def _hosts(config: Config) -> Iterator[str]:
    """Yield the names and addresses under which clients may reach the node."""
    s3 = config.s3
    listening = [s3.listen.host, config.admin.listen.host]
    hosts = ["localhost", "127.0.0.1", "::1", *listening, *config.node.https_names]
    hosts += [socket.gethostname(), config.node.address.host]
    hosts.append(urlsplit(s3.public_url).hostname or "")
    for domain in (*s3.domains, *s3.website_domains):
        hosts += [domain, f"*.{domain}"]
    if any(host in ANY_HOSTS for host in listening):
        hosts += list(dict.fromkeys(machine_addresses()))[:_ADDRESSES_MAX]
    for host in hosts:
        with suppress(ValueError):  # A machine's name, for example, can be any text.
            yield parse_certificate_host(host)
