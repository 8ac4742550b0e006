"""The banner that `sos serve` prints on a terminal: addresses, keys and lines to paste."""

import os
import re
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from sos import __version__
from sos.base.crypto.cipher import certificate_hosts, is_self_signed
from sos.base.reporting.log_text import printable
from sos.config import root_keys_file
from sos.config.https_files import HttpsFiles, generated_ca
from sos.config.model import Config
from sos.config.root_keys_file import ACCESS_VARIABLE, SECRET_VARIABLE, RootPair
from sos.host.filesystem.user_files import clean_pem, read_file
from sos.host.shell import CAN_SOURCE, export_command, export_from_file, export_path, shell_path
from sos.net.address import ANY_HOSTS, Address, is_loopback, local_address
from sos.status.drive_types import DriveState, DriveStatus

_OWN_KEYS_LINE: Final = "  # Also export your AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY."


def print_banner(config: Config, root: RootPair, drives: Sequence[DriveStatus] = ()) -> None:
    """Print the banner on the terminal, if there is one and the log is not meant for a program."""
    if config.drive and not config.drive.has_banner:
        return
    terminal = next((stream for stream in (sys.stdout, sys.stderr) if stream.isatty()), None)
    if terminal is not None and config.log.format != "json":
        with suppress(OSError):  # A closed terminal must not stop the node.
            terminal.write(render_banner(config, root, drives))
            terminal.flush()


def render_banner(config: Config, root: RootPair, drives: Sequence[DriveStatus] = ()) -> str:
    """The text of the banner. ``root`` only decides how the lines to paste read the secret."""
    s3 = config.s3
    admin = config.admin.listen
    path = os.path.join(config.node.data, root_keys_file.FILE_NAME)
    keys = shell_path(path)
    endpoint = s3_url(config)
    what = f"a store on {config.drive.count} drives" if config.drive else f"node {config.node.name}"
    lines = [
        "",
        f"SOS {__version__}: {what} is ready. Ctrl-C stops it.",
        "",
        f"  S3         {endpoint}{_wildcard_note(s3.listen)}",
        *_website_lines(config),
        f"  Console    {console_url(config)}{_wildcard_note(admin)}",
    ]
    can_sign_in = config.admin.tls_cert or config.admin.console_http
    if not can_sign_in and not is_loopback(str(local_address(admin))):
        lines.append("             To sign in, use HTTPS (--https true) or --admin on 127.0.0.1.")
    is_deleted = bool(config.secrets.master_key) and not os.path.exists(path)
    lines += [
        *(_drive_line(drive) for drive in drives if drive.state != DriveState.OMITTED),
        f"  Root keys  {keys}{' (deleted)' if is_deleted else ''}",
        "",
        "`sos status` shows the addresses again. --log-level warning hides the request log.",
        "To use `sos` and the AWS CLI, paste this into another terminal:",
        "",
        f"  {export_path('SOS_DATA', drive_range(drives) or config.node.data)}",
        *([_OWN_KEYS_LINE] if is_deleted else _key_lines(path, root)),
        "  " + export_command({"AWS_DEFAULT_REGION": s3.region, "AWS_ENDPOINT_URL": endpoint}),
    ]
    if ca := generated_ca(config.node.data, s3.tls_cert):
        lines.append(f"  {export_path('AWS_CA_BUNDLE', ca)}")
    elif s3.tls_cert and is_self_signed(_certificate(s3.tls_cert)):
        lines.append(f"  {export_path('AWS_CA_BUNDLE', os.path.abspath(s3.tls_cert))}")
    lines += ["  aws s3 ls" if s3.buckets else "  aws s3 mb s3://my-bucket", ""]
    if config.node.https:
        lines += _trust_lines(config)
    return "\n".join(map(printable, [*lines, ""]))


def _website_lines(config: Config) -> list[str]:
    s3 = config.s3
    if s3.website is None:
        return []
    scheme = "https" if s3.tls_cert else "http"
    host = ".".join(("BUCKET", *s3.website_domains[:1]))
    return [f"  Websites   {scheme}://{host}:{s3.website.port}/{_wildcard_note(s3.website)}"]


def drive_range(drives: Sequence[DriveStatus]) -> str:
    """Return the paths as a range, if they form one. Commands then work without the first drive."""
    paths = [drive.path for drive in drives]
    if not paths or not (parts := re.fullmatch(r"(.*?)([0-9]+)([^0-9]*)", paths[0])):
        return ""
    before, first, after = parts.groups()
    numbers = [str(int(first) + step).zfill(len(first)) for step in range(len(paths))]
    is_range = paths == [f"{before}{number}{after}" for number in numbers]
    return f"{before}{{{first}...{numbers[-1]}}}{after}" if is_range else ""


def _drive_line(drive: DriveStatus) -> str:
    if drive.has_failed:
        return f"  FAILED     {drive.describe()}: `sos status` says what to do"
    return f"  Drive      {drive.path}  {drive.device}"


def _trust_lines(config: Config) -> list[str]:
    from sos.base.crypto.certificate_authority import (
        fingerprint,  # Only nodes with --https load X.509.
    )

    ca = HttpsFiles.of(config.node.data).ca
    return [
        "A browser warns until you import this certificate as an authority in its settings.",
        "The console's Connect page has the commands for that, and for other clients.",
        "",
        f"  File       {shell_path(ca)}",
        f"  Download   {console_url(config)}ca.crt",
        f"  SHA-256    {fingerprint(_certificate(ca))}",
        "",
    ]


def console_url(config: Config) -> str:
    """The address of the web console, for a browser on this machine."""
    return f"{admin_url(config)}/console/"


def admin_url(config: Config) -> str:
    """The admin port's URL for a client on this machine."""
    return _url(config.admin.listen, config.admin.tls_cert)


def s3_url(config: Config) -> str:
    """The S3 endpoint for a client on this machine."""
    return _url(config.s3.listen, config.s3.tls_cert)


def _url(listen: Address, certificate_path: str) -> str:
    """The URL of a listener. With TLS, the certificate covers its host."""
    address = local_address(listen)
    if not certificate_path:
        return f"http://{address}"
    hosts = certificate_hosts(_certificate(certificate_path))
    preferred = [address.host, *(["localhost"] if is_loopback(str(address)) else []), *hosts]
    host = next((host for host in preferred if host in hosts), address.host)
    return f"https://{Address(host=host, port=address.port)}"


def _certificate(path: str) -> bytes:
    try:
        return clean_pem(read_file(path))
    except ValueError:  # The file changed after the start, and `sos status` warns about that.
        return b""


def _wildcard_note(listen: Address) -> str:
    return " (listens on all addresses)" if listen.host in ANY_HOSTS else ""


def _key_lines(path: str, root: RootPair) -> list[str]:
    """Shell lines that export the root keys from the file at ``path``."""
    is_id_quoted = shlex.quote(root.access_key) != root.access_key
    if CAN_SOURCE and not is_id_quoted and shlex.quote(root.secret_key) == root.secret_key:
        return [
            f"  . {shell_path(path)}",
            f"  export AWS_ACCESS_KEY_ID=${ACCESS_VARIABLE}",
            f"  export AWS_SECRET_ACCESS_KEY=${SECRET_VARIABLE}",
        ]
    # The file is not a shell script: sourcing it would expand or run parts of this secret.
    is_quoted = f"={root.secret_key}\n".encode() not in root_keys_file.render_file(root)
    return [
        "  " + export_from_file("AWS_ACCESS_KEY_ID", path, ACCESS_VARIABLE, is_quoted=is_id_quoted),
        "  "
        + export_from_file("AWS_SECRET_ACCESS_KEY", path, SECRET_VARIABLE, is_quoted=is_quoted),
    ]
