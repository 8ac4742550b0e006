"""An object that a deployment must keep."""

import random
from contextlib import closing

import boto3
from botocore.config import Config

from sos.base.limits import MIB


def parse_root_keys(text):
    values = dict(word.split("=", 1) for word in text.split() if word.startswith("SOS_ROOT_"))
    return values["SOS_ROOT_ACCESS_KEY"], values["SOS_ROOT_SECRET_KEY"]


class StoredObject:
    """Uploads to the bucket ``photos``. No request is retried, so an early "ready" fails a test."""

    def __init__(self, url, keys, *, has_bucket=False, ca=None):
        self._url = url
        self._keys = keys
        self._ca = ca
        self._body = random.randbytes(3 * MIB)
        with closing(self._client()) as s3:
            if not has_bucket:
                s3.create_bucket(Bucket="photos")
            s3.put_object(Bucket="photos", Key="cat", Body=self._body)

    def is_intact(self):
        with closing(self._client()) as s3:
            return s3.get_object(Bucket="photos", Key="cat")["Body"].read() == self._body

    def _client(self):
        return boto3.client(
            "s3",
            endpoint_url=self._url,
            aws_access_key_id=self._keys[0],
            aws_secret_access_key=self._keys[1],
            region_name="us-east-1",
            verify=self._ca,
            config=Config(retries={"total_max_attempts": 1}, proxies={}),
        )
