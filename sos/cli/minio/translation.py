"""Builds a node's configuration from MinIO's flags and variables."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from typing import Final

from sos.base.errors import ConfigProblems
from sos.base.text_input import trim
from sos.base.values import value
from sos.cli.minio import resources
from sos.cli.minio.variables import Variables, master_keys, root_login
from sos.config.drive_paths import expand_paths, has_store
from sos.config.loader import load
from sos.config.model import Config, Provisioning

_DEFAULTS: Final = {"SOS_S3": ":9000", "SOS_S3_COMPAT": "minio", "SOS_S3_ANY_REGION": "true"}
# How messages name the source of a translated setting.
_SOURCES: Final = {
    "SOS_S3": "--address",
    "SOS_ADMIN": "--console-address",
    "SOS_ROOT_ACCESS_KEY": "MINIO_ROOT_USER",
    "SOS_ROOT_SECRET_KEY": "MINIO_ROOT_PASSWORD",
    "SOS_MASTER_KEY": "MINIO_KMS_SECRET_KEY or SOS_MASTER_KEY",
    "SOS_REGION": "MINIO_SITE_REGION",
    "SOS_S3_DOMAIN": "MINIO_DOMAIN",
    "SOS_S3_PUBLIC_URL": "MINIO_SERVER_URL",
}
# Compose files mount certificates in root's home, because MinIO's image runs as root.
_CERTS_DIRECTORIES: Final = ("~/.minio/certs", "/root/.minio/certs")
_URL: Final = re.compile(r"https?://[\w.:\[\]-]+(?P<path>/[!-~]*)?", re.ASCII)


@value()
class ServerFlags:
    """The command line of `sos minio server`."""

    directories: tuple[str, ...]
    address: str | None
    console_address: str | None
    certs_dir: str | None
    quiet: bool
    json: bool


def translate(flags: ServerFlags, variables: Variables) -> Config:
    """MinIO's settings override ``SOS_*`` variables. Raises: ConfigProblems."""
    address = variables.take("ADDRESS")
    console = _console_settings(flags, variables)
    settings = {
        "SOS_DATA": data_directories(flags, variables)[0],
        "SOS_S3": (flags.address or address).strip("\"'"),
        "SOS_REGION": variables.take("SITE_REGION", "REGION", "REGION_NAME"),
        "SOS_S3_DOMAIN": _domain(variables),
        "SOS_S3_PUBLIC_URL": variables.take("SERVER_URL"),
        "SOS_MASTER_KEY": master_keys(variables),
        "SOS_LOG_LEVEL": "warning" if flags.quiet else "",
        "SOS_LOG_FORMAT": "json" if flags.json else "",
        **console,
        **_root_settings(variables),
        **_tls_settings(flags, variables, ("S3", "ADMIN") if console else ("S3",)),
    }
    buckets = resources.default_buckets(variables)
    webhooks = resources.webhooks(variables)
    encrypts = variables.switch("KMS_AUTO_ENCRYPTION")
    redirect = _redirect_url(variables)
    redirects = variables.switch("BROWSER_REDIRECT") is not False and bool(console)
    variables.report_unused()
    config = _load({name: text for name, text in settings.items() if text}, variables)
    if encrypts and not config.secrets.master_key:
        raise ConfigProblems(["MINIO_KMS_AUTO_ENCRYPTION needs MINIO_KMS_SECRET_KEY"])
    folders = resources.folder_buckets(config.node.data, variables.warnings)
    scheme = "https" if config.admin.tls_cert else "http"
    redirect = redirect or f"{scheme}://{{host}}:{config.admin.listen.port}/console/"
    return replace(
        config,
        s3=replace(config.s3, console_url=redirect if redirects else ""),
        provisioning=Provisioning(
            buckets=dict.fromkeys((*config.s3.buckets, *folders), "") | buckets,
            encrypts_by_default=encrypts,
            webhooks=webhooks,
        ),
        warnings=(*variables.warnings, *config.warnings),
    )


def _load(settings: dict[str, str], variables: Variables) -> Config:
    def source(found: re.Match[str]) -> str:
        return _SOURCES.get(found[1], found[0]) if found[1] in settings else found[0]

    try:
        config = load({}, environment=_DEFAULTS | variables.others | settings)
    except ConfigProblems as error:
        problems = [re.sub(r"(?:environment )?(SOS_\w+)", source, text) for text in error.problems]
        raise ConfigProblems(problems + variables.problems) from None
    if not config.secrets.root_access_key:
        variables.problems.append(
            "set both MINIO_ROOT_USER and MINIO_ROOT_PASSWORD: SOS has no default password"
        )
    if variables.problems:
        raise ConfigProblems(variables.problems)
    return config


def data_directories(flags: ServerFlags, variables: Variables) -> list[str]:
    """Return the directory on each drive. Raises: ConfigProblems."""
    volumes = variables.take("VOLUMES").split()
    directories = flags.directories or volumes
    if not directories:
        problem = "give the data directory, as in `server /data`, or MINIO_VOLUMES"
        raise ConfigProblems([*variables.doubts, problem])
    if any("://" in directory for directory in directories):
        problem = (
            "MinIO's distributed mode is not translated: form a cluster with `sos serve --seeds` "
            "(docs/operating/deploying.md)"
        )
        raise ConfigProblems([problem])
    paths = expand_paths(directories)
    doubts, variables.doubts = variables.doubts, []
    if doubts and not any(has_store(os.path.expanduser(trim(path))) for path in paths):
        raise ConfigProblems(doubts)
    variables.warnings += doubts
    return paths


def _root_settings(variables: Variables) -> dict[str, str]:
    if variables.switch("API_ROOT_ACCESS") is False:
        variables.refuse("API_ROOT_ACCESS", "give the root user a long random password")
    user, password = root_login(variables)
    if bool(user) != bool(password):
        raise ConfigProblems(["set both MINIO_ROOT_USER and MINIO_ROOT_PASSWORD"])
    return {"SOS_ROOT_ACCESS_KEY": user, "SOS_ROOT_SECRET_KEY": password}


def _domain(variables: Variables) -> str:
    domain = variables.take("DOMAIN")
    if "," in domain:  # A request for an ignored domain would address the wrong bucket.
        variables.problems.append("MINIO_DOMAIN has several domains, but SOS serves only one")
        return ""
    return re.sub(r":\d+\Z", "", domain)


def _console_settings(flags: ServerFlags, variables: Variables) -> dict[str, str]:
    """Return the settings that publish the admin port, or none if there is no console."""
    variable = variables.take("CONSOLE_ADDRESS")
    address = flags.console_address or variable
    metrics = variables.take("PROMETHEUS_AUTH_TYPE").strip("\"'").lower()
    if metrics:
        variables.warnings.append(
            "MINIO_PROMETHEUS_AUTH_TYPE: SOS serves its own metrics at /metrics on the console's "
            "port. `public` opens /metrics, /status and /scrub; otherwise set SOS_ADMIN_TOKEN"
        )
    if variables.switch("BROWSER") is False or not address:
        return {}
    implied = {"SOS_CONSOLE_HTTP": "true", "SOS_ADMIN_AUTH": "" if metrics == "public" else "all"}
    chosen = {name: variables.others.get(name, text) for name, text in implied.items()}
    return chosen | {"SOS_ADMIN": address.strip("\"'")}


def _redirect_url(variables: Variables) -> str:
    url = variables.take("BROWSER_REDIRECT_URL")
    found = _URL.fullmatch(url)
    if url and not found:
        variables.problems.append(f"MINIO_BROWSER_REDIRECT_URL {url!r}: expected an http(s) URL")
    if found and found["path"] not in (None, "/", "/console", "/console/"):
        variables.warnings.append(
            "MINIO_BROWSER_REDIRECT_URL has a path, but the console is always at /console/: "
            "make the proxy forward that path unchanged"
        )
    return url


def _tls_settings(
    flags: ServerFlags, variables: Variables, ports: tuple[str, ...]
) -> dict[str, str]:
    directories = [flags.certs_dir] if flags.certs_dir else _CERTS_DIRECTORIES
    for directory in map(os.path.expanduser, directories):
        try:
            names = set(os.listdir(directory))
            if "CAs" in names and os.listdir(os.path.join(directory, "CAs")):
                variables.warnings.append(f"{directory}/CAs is ignored: set SSL_CERT_FILE instead")
        except OSError as error:
            if os.path.lexists(directory) or (flags.certs_dir and type(error) is PermissionError):
                variables.problems.append(f"--certs-dir {error.filename}: {error.strerror}")
            continue
        if names & {"public.crt", "private.key"}:
            return {
                f"SOS_{port}_TLS_{kind}": os.path.abspath(os.path.join(directory, name))
                for port in ports
                for kind, name in (("CERT", "public.crt"), ("KEY", "private.key"))
            }
    if flags.certs_dir:
        variables.warnings.append(f"--certs-dir {flags.certs_dir} has no public.crt, and is unused")
    return {}
