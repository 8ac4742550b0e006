"""Creates access keys for browser tests, signs in with a key, and checks what a key may write."""

from contextlib import closing

import boto3
from botocore.exceptions import ClientError
from playwright.sync_api import expect

from tests.support.cluster.nodes import ROOT_ACCESS_KEY
from tests.support.console.forms import press


def write_outcome(node, keys, bucket, key="a"):
    """Return "ok", or the error code of a PUT with this key pair."""
    client = boto3.client(
        "s3",
        endpoint_url=node.endpoint,
        aws_access_key_id=keys[0],
        aws_secret_access_key=keys[1],
        region_name="us-east-1",
    )
    with closing(client):
        try:
            client.put_object(Bucket=bucket, Key=key, Body=b"a")
        except ClientError as error:
            return error.response["Error"]["Code"]
    return "ok"


def new_key(admin, **limits):
    pair = admin("POST", "/keys", limits)
    return pair["access_key"], pair["secret_key"]


def take_shown_pair(page):
    dialog = page.get_by_role("dialog", name="Your new key")
    pair = tuple(dialog.get_by_label(label).input_value() for label in ("Access key", "Secret key"))
    press(dialog, "Done")
    expect(page.get_by_role("dialog")).to_have_count(0)
    return pair


def sign_in(page, secret_key):
    page.get_by_label("Access key").fill(ROOT_ACCESS_KEY)
    page.get_by_label("Secret key").fill(secret_key)
    page.keyboard.press("Enter")
