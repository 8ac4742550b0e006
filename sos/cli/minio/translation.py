"""Builds a node's configuration from MinIO's flags and variables."""

import os
import re
from collections.abc import Sequence
from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.errors import ConfigProblems
from sos.base.text.text_input import split_list, trim
from sos.cli.minio import certificates, resources
from sos.cli.minio.addresses import listen_address, moved_defaults
from sos.cli.minio.event_targets import declared_targets
from sos.cli.minio.kms_keys import master_keys
from sos.cli.minio_variables import Variables, root_login
from sos.config import parsers
from sos.config.drive_paths import expand_paths, has_store, store_of
from sos.config.loader import load_draft
from sos.config.minio_settings import CORS_VARIABLE, REGION_VARIABLES, protection_advice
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
_NO_LOGIN: Final = "set both MINIO_ROOT_USER and MINIO_ROOT_PASSWORD: SOS has no default password"
# These settings place the node. If one is invalid, the loader returns no configuration.
_PLACE: Final = tuple(
    f"SOS_{name}" for name in ("CONFIG", "SEEDS", "JOIN", "ROLE", "GATEWAYS", "SINGLE_PROCESS")
)
_URL: Final = re.compile(r"https?://[\w.:\[\]-]+(?P<path>/[!-~]*)?", re.ASCII | re.IGNORECASE)


class ServerFlags(Struct, frozen=True, kw_only=True):
    """The command line of `sos minio server`."""

    directories: tuple[str, ...]
    address: str | None = None
    console_address: str | None = None
    certs_dir: str | None = None
    quiet: bool = False
    json: bool = False
    anonymous: bool = False
    config_dir: str | None = None
    url_scheme: str = ""  # "http" or "https" if the drives were given as URLs.


def translate(flags: ServerFlags, data: str, variables: Variables) -> Config:
    """Return the settings for the directory ``data``. MinIO's variables override ``SOS_*``.

    If ``variables`` has problems afterwards, the result has what was valid, and must not serve.
    """
    address = variables.take("ADDRESS")
    serves_metrics = _has_public_metrics(variables)
    console = _console_settings(flags, variables, has_public_metrics=serves_metrics)
    certs_dir = _certs_dir(flags, variables)
    pairs, misnamed = certificates.find_pairs(certs_dir, variables)
    authorities = certificates.find_authorities(certs_dir, variables)
    settings = {
        "SOS_DATA": data,
        "SOS_S3": listen_address(flags.address or address, "s3"),
        "SOS_REGION": _region(variables),
        "SOS_S3_DOMAIN": _domains(variables),
        "SOS_TLS_KEY_PASSWORD": variables.take("CERT_PASSWD"),
        "SOS_S3_PUBLIC_URL": _server_url(variables),
        "SOS_MASTER_KEY": master_keys(variables),
        "SOS_LOG_LEVEL": "warning" if flags.quiet or flags.anonymous else "",
        "SOS_LOG_FORMAT": "json" if flags.json else "",
        **console,
        **_root_settings(variables),
        **_tls_settings(pairs, ("S3", "ADMIN") if console else ("S3",)),
    }
    buckets = resources.default_buckets(variables)
    webhooks = declared_targets(variables)
    issuers = resources.issuers(variables)
    applies_issuers = variables.switch("APPLY_OPENID")
    encrypts = variables.switch("KMS_AUTO_ENCRYPTION")
    redirect = _redirect_url(variables)
    redirects = variables.switch("BROWSER_REDIRECT", is_strict=False) is not False and bool(console)
    origins = _listed(variables, CORS_VARIABLE)
    if flags.anonymous:
        variables.warnings.append("--anonymous: warnings and errors can still name keys and hosts")
    variables.report_unused()
    settings |= moved_defaults(settings, variables.others)
    config = _load({name: text for name, text in settings.items() if text}, variables)
    if misnamed and (not config.s3.tls_cert or (console and not config.admin.tls_cert)):
        variables.fail(misnamed)
    if flags.url_scheme == "https" and not config.s3.tls_cert:
        variables.fail("https:// URLs need public.crt and private.key in --certs-dir")
    if flags.url_scheme == "http" and config.s3.tls_cert:
        variables.fail(f"{config.s3.tls_cert} turns on HTTPS: give https:// URLs")
    if encrypts and not config.secrets.master_key:
        variables.fail("MINIO_KMS_AUTO_ENCRYPTION needs MINIO_KMS_SECRET_KEY")
        encrypts = None
    for name in ("MINIO_KMS_SECRET_KEY", "MINIO_KMS_SECRET_KEY_FILE"):
        if name in variables.empty and not config.secrets.master_key:
            variables.warnings.append(
                f"{name} is empty, so SOS has no master key and stores secret keys unencrypted: "
                "give a value, or leave it out"
            )
    folders = resources.reserved_folders(config.node.data)
    s3_address = settings["SOS_S3"] or (_DEFAULTS | variables.others)["SOS_S3"]
    addresses = (s3_address, console.get("SOS_ADMIN", ""))
    scheme = "https" if config.admin.tls_cert else "http"
    redirect = redirect or f"{scheme}://{{host}}:{config.admin.listen.port}/console/"
    return replace(
        config,
        s3=replace(
            config.s3,
            console_url=redirect if redirects else "",
            cors_origins=tuple(origins or ["*"]),
            serves_metrics=serves_metrics,
            kms_key_names=variables.kms_key_names or config.s3.kms_key_names,
        ),
        dual_stack_ports=tuple(
            int(address[1:]) for address in addresses if re.fullmatch(r":\d+", address)
        ),
        other_certificates=tuple(pairs[1:]),
        authorities=authorities,
        provisioning=Provisioning(
            buckets=dict.fromkeys((*config.s3.buckets, *folders), "") | buckets,
            encrypts_by_default=encrypts,
            webhooks=webhooks,
            kept_webhooks=tuple(variables.invalid_webhooks),
            issuers=() if applies_issuers is False else issuers,
            applies_issuers=bool(applies_issuers),
            volumes=tuple(variables.volumes),
        ),
        warnings=(*variables.warnings, *config.warnings),
    )


def _is_usable(name: str, text: str, form: parsers.Format, variables: Variables) -> bool:
    """Whether a variable is valid. An invalid one only warns, because MinIO starts with it too."""
    try:
        form.parse(text)
    except ValueError as error:
        variables.ignore(name, str(error))
        return False
    return True


def _region(variables: Variables) -> str:
    names = [name for name in REGION_VARIABLES if name in variables.unused]
    region = trim(variables.take(*names))
    return region if region and _is_usable(names[0], region, parsers.REGION, variables) else ""


def _domains(variables: Variables) -> str:
    hosts = [re.sub(r":\d+\Z", "", item) for item in _listed(variables, "DOMAIN")]
    return ",".join(
        host for host in hosts if _is_usable(f"DOMAIN {host!r}", host, parsers.DOMAIN, variables)
    )


def _server_url(variables: Variables) -> str:
    url = trim(variables.take("SERVER_URL")).rstrip("/")
    return url if _is_usable("SERVER_URL", url, parsers.PUBLIC_URL, variables) else ""


def _load(settings: dict[str, str], variables: Variables) -> Config:
    def source(found: re.Match[str]) -> str:
        return _SOURCES.get(found[1], found[0]) if found[1] in settings else found[0]

    environment = _DEFAULTS | variables.others | settings
    config, draft = load_draft({}, environment=environment)
    variables.invalid_keys = draft.invalid_keys
    for problem in draft.problems:
        variables.fail(re.sub(r"(?:environment )?(SOS_\w+)", source, problem))
    # A setting in ``_PLACE`` is invalid. Load again without those settings, so that the other
    # checks can run.
    if config is None:
        plain = {name: text for name, text in environment.items() if name not in _PLACE}
        config, _ = load_draft(
            {},
            environment=plain
            | {"SOS_NAME": "n1", "SOS_DATA": settings.get("SOS_DATA") or os.devnull},
        )
        assert config is not None
    # Report only a login that is missing altogether. The loader reports one that lacks its user or
    # its password, and an unreadable file may hold the login.
    secrets = config.secrets
    files = secrets.root_access_key_file, secrets.root_secret_key_file
    if not any(
        (secrets.root_access_key, secrets.root_secret_key, *files, variables.has_unreadable_file)
    ):
        variables.fail(_NO_LOGIN)
    return config


def data_directories(volumes: Sequence[str], variables: Variables) -> list[str]:
    """Return the directory on each drive. The list is empty only after a problem."""
    paths = []
    if not volumes:
        variables.fail("give the data directory, as in `server /data`, or MINIO_VOLUMES")
    try:
        paths = expand_paths(volumes)
    except ConfigProblems as error:
        variables.problems += error.problems
    variables.volumes = [os.path.abspath(os.path.expanduser(trim(path))) for path in paths]
    if variables.doubts and any(map(_may_have_store, variables.volumes)):
        variables.warnings += variables.doubts
    else:
        variables.problems += variables.doubts
    return paths


def _may_have_store(volume: str) -> bool:
    try:
        return has_store(store_of(volume))
    except OSError:  # The start reports the drive, and may continue with the others.
        return True


def _root_settings(variables: Variables) -> dict[str, str]:
    if variables.switch("API_ROOT_ACCESS") is False:
        variables.refuse("API_ROOT_ACCESS", protection_advice("API_ROOT_ACCESS", "off"))
    user, password = root_login(variables)
    if bool(user) != bool(password):
        if not variables.has_unreadable_file:
            variables.fail(_NO_LOGIN)
        return {}
    return {"SOS_ROOT_ACCESS_KEY": user, "SOS_ROOT_SECRET_KEY": password}


def _listed(variables: Variables, name: str) -> list[str]:
    return list(split_list(variables.take(name).strip("\"'")))


def _has_public_metrics(variables: Variables) -> bool:
    if kind := variables.take("PROMETHEUS_AUTH_TYPE").strip("\"'").lower():
        variables.warnings.append(
            "MINIO_PROMETHEUS_AUTH_TYPE: SOS's metrics have their own names. `public` opens them, "
            "and /status and /scrub on the console's port; otherwise scrape with the "
            "token of `mc admin prometheus generate`"
        )
    return kind == "public"


def _console_settings(
    flags: ServerFlags, variables: Variables, *, has_public_metrics: bool
) -> dict[str, str]:
    """Return the settings that publish the admin port, or none if there is no console."""
    variable = variables.take("CONSOLE_ADDRESS")
    address = flags.console_address or variable
    if variables.switch("BROWSER") is False or not address:
        return {}
    implied = {"SOS_CONSOLE_HTTP": "true", "SOS_ADMIN_AUTH": "" if has_public_metrics else "all"}
    chosen = {name: variables.others.get(name, text) for name, text in implied.items()}
    return chosen | {"SOS_ADMIN": listen_address(address, "console")}


def _redirect_url(variables: Variables) -> str:
    url = resources.encoded_url(variables.take("BROWSER_REDIRECT_URL"))
    found = _URL.fullmatch(url)
    if url and not found:
        variables.ignore("BROWSER_REDIRECT_URL", "expected an http(s) URL")
        return ""
    if found and found["path"] not in (None, "/", "/console", "/console/"):
        variables.warnings.append(
            "MINIO_BROWSER_REDIRECT_URL has a path, but the console is always at /console/: "
            "make the proxy forward that path unchanged"
        )
    return url


def _certs_dir(flags: ServerFlags, variables: Variables) -> str | None:
    if flags.config_dir:
        variables.drop("--config-dir is ignored, except for its folder certs")
        if not flags.certs_dir and os.path.lexists(path := f"{flags.config_dir}/certs"):
            return path
    return flags.certs_dir


def _tls_settings(pairs: list[tuple[str, str]], ports: tuple[str, ...]) -> dict[str, str]:
    files = dict(zip(("CERT", "KEY"), pairs[0], strict=True)) if pairs else {}
    return {f"SOS_{port}_TLS_{kind}": path for port in ports for kind, path in files.items()}
