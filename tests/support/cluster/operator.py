"""Runs admin commands and S3 clients against real nodes, as an operator would."""

import json
import os
import subprocess
import urllib.error
import urllib.request
from collections.abc import Sequence

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError
from click.testing import CliRunner

from sos.admin.client import send_request
from sos.base.errors import SosError
from sos.cli.commands import sos
from sos.net.address import Address
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY


def run(node, *words, stdin=None):
    arguments = [*words, "--admin", f"{node.host}:{node.admin_port}"]
    environment = {"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}
    return CliRunner().invoke(sos, arguments, env=environment, input=stdin)


def run_json(node, *words, stdin=None):
    done = run(node, *words, "--json", stdin=stdin)
    assert done.exit_code == 0, (done.stdout, done.stderr, done.exception)
    return json.loads(done.stdout)


def refusal(node, *words, stdin=None):
    """Return the message of a command that must fail without a traceback."""
    done = run(node, *words, stdin=stdin)
    assert isinstance(done.exception, SystemExit | SosError), (done.stdout, done.exception)
    return f"{done.stderr}{done.exception}"


def post(node, path, **body):
    address = Address(host="127.0.0.1", port=node.admin_port)
    return send_request(address, "POST", path, body=body, root_secret_key=ROOT_SECRET_KEY)


def s3_client(node, access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY, signature="s3v4"):
    return boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{node.s3_port}",
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        region_name="us-east-1",
        config=Config(signature_version=signature, retries={"max_attempts": 0}),
    )


def error_code(call, **arguments):
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    return raised.value.response["Error"]["Code"]


def http_status(url, data=None, headers=None):
    try:
        with urllib.request.urlopen(urllib.request.Request(url, data, headers or {})) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def clean_environment(**more: str) -> dict[str, str]:
    return {**{k: v for k, v in os.environ.items() if not k.startswith("SOS_")}, **more}


def run_process(arguments: Sequence[str], **environment: str) -> subprocess.CompletedProcess[str]:
    return FORK_SERVERS.run(*arguments, variables=clean_environment(**environment))


def succeed(node, *words):
    done = run(node, *words)
    assert done.exit_code == 0, (words, done.output)
