"""The endpoints, keys and ready-to-paste client examples that `sos demo` prints."""

import hashlib
import hmac
import shutil
import sysconfig
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from urllib.parse import quote

from rich.console import Console

from sos.config.model import Config
from sos.host.shell import PROGRAM_SUFFIX, export_command, program_command
from sos.net.address import Address
from sos.node.startup.banner import console_url


def show_endpoints(
    console: Console,
    configs: Sequence[Config],
    *,
    access_key: str,
    secret_key: str,
    console_node: Config | None = None,
) -> None:
    """Print the examples. They are not indented, because Python's prompt rejects indentation.

    The web console of ``console_node`` is listed first.
    """
    config = configs[0]
    console_node = console_node or config
    region = config.s3.region
    first = config.s3.listen
    url = f"http://{first}"

    def say(*lines: str) -> None:
        for line in lines:
            console.print(line, markup=False)

    console.print("\n[bold]S3 endpoints[/bold] (all serve the same data)")
    sos = _own_command()
    say(
        *(
            f"  http://{c.s3.listen}   status: {sos} status --admin {c.admin.listen}"
            for c in configs
        )
    )
    console.print("\n[bold]aws-cli[/bold]")
    keys = {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}
    say(
        export_command({**keys, "AWS_DEFAULT_REGION": region, "AWS_ENDPOINT_URL": url}),
        "aws s3 mb s3://demo",
        "echo hello | aws s3 cp - s3://demo/hello.txt; aws s3 cp s3://demo/hello.txt -",
    )
    console.print("\n[bold]boto3[/bold]")
    # Without s3v4, boto3 presigns with Signature Version 2, which a node may turn off.
    say(
        "import boto3, botocore.config",
        f"s3 = boto3.client('s3', endpoint_url='{url}', region_name='{region}',"
        f" aws_access_key_id='{access_key}', aws_secret_access_key={secret_key!r},"
        " config=botocore.config.Config(signature_version='s3v4'))",
        "s3.create_bucket(Bucket='demo2')",
        "s3.put_object(Bucket='demo2', Key='hello.txt', Body=b'hello')",
        "print(s3.get_object(Bucket='demo2', Key='hello.txt')['Body'].read())",
        "print(s3.generate_presigned_url('get_object',"
        " Params={'Bucket': 'demo2', 'Key': 'hello.txt'}))",
    )
    console.print("\n[bold]curl[/bold] (presigned, valid for one day)")
    curl = f"curl{PROGRAM_SUFFIX}"
    presigned = partial(presign, access_key=access_key, secret_key=secret_key, region=region)
    say(
        f"{curl} -X PUT '{presigned('PUT', first, '/demo3')}'",
        f"{curl} -X PUT -d 'hello, world' '{presigned('PUT', first, '/demo3/hello.txt')}'",
        f"{curl} '{presigned('GET', first, '/demo3/hello.txt')}'",
    )
    # These come last, so that they stay on a small screen.
    buttons = " (its Overview page can kill and restart nodes)" if config.demo_directory else ""
    console.print(f"\n[bold]Web console[/bold]{buttons}")
    say(f"  {console_url(console_node)}")
    if others := [console_url(c) for c in configs if c is not console_node]:
        say(f"  also at {' '.join(others)}")
    console.print("\n[bold]Keys[/bold]")
    say(f"  access key {access_key}", f"  secret key {secret_key}")
    console.print("\nCtrl-C stops all.")


def _own_command() -> str:
    """The command that runs this `sos`: a path, if its virtual environment is not on PATH."""
    own = Path(sysconfig.get_path("scripts"), f"sos{PROGRAM_SUFFIX}")
    found = shutil.which("sos")
    if found is not None and Path(found).resolve() == own.resolve():
        return "sos"
    here = Path.cwd()
    return program_command(str(own.relative_to(here) if own.is_relative_to(here) else own))


def presign(
    method: str,
    address: Address,
    path: str,
    *,
    access_key: str,
    secret_key: str,
    region: str,
    expires_s: int = 86400,
    query: tuple[tuple[str, str], ...] = (),
) -> str:
    """A SigV4 presigned URL, valid for ``expires_s`` seconds. ``path`` is percent-encoded."""
    now = time.gmtime(time.time())  # Without an argument, it reads a clock that lags by a tick.
    stamp = time.strftime("%Y%m%dT%H%M%SZ", now)
    date = time.strftime("%Y%m%d", now)
    scope = f"{date}/{region}/s3/aws4_request"
    parameters = {
        "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
        "X-Amz-Credential": f"{access_key}/{scope}",
        "X-Amz-Date": stamp,
        "X-Amz-Expires": str(expires_s),
        "X-Amz-SignedHeaders": "host",
        **dict(query),
    }
    rows = sorted(parameters.items())
    canonical_query = "&".join(f"{name}={quote(value, safe='')}" for name, value in rows)
    canonical = f"{method}\n{path}\n{canonical_query}\nhost:{address}\n\nhost\nUNSIGNED-PAYLOAD"
    digest = hashlib.sha256(canonical.encode()).hexdigest()
    key = f"AWS4{secret_key}".encode()
    for step in (date, region, "s3", "aws4_request"):
        key = hmac.digest(key, step.encode(), "sha256")
    to_sign = f"AWS4-HMAC-SHA256\n{stamp}\n{scope}\n{digest}"
    signature = hmac.new(key, to_sign.encode(), hashlib.sha256).hexdigest()
    return f"http://{address}{path}?{canonical_query}&X-Amz-Signature={signature}"
