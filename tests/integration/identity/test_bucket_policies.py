"""Bucket policies that name users, through a real node."""

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster.identity import allow, policy


def test_bucket_policy_grants_a_home_folder_to_one_user_only(iam, s3, connect, name):
    def new_user():
        arn = iam.create_user(UserName=name)["User"]["Arn"]
        key = iam.create_access_key(UserName=name)["AccessKey"]
        return arn, key["AccessKeyId"], connect("s3", key)

    s3.create_bucket(Bucket=name)
    arn, key_id, user = new_user()
    home = f"arn:aws:s3:::{name}/${{aws:username}}/*"
    text = policy(allow("s3:PutObject", home, Principal={"AWS": arn}))
    s3.put_bucket_policy(Bucket=name, Policy=text)
    assert s3.get_bucket_policy(Bucket=name)["Policy"] == text
    user.put_object(Bucket=name, Key=f"{name}/k")
    with pytest.raises(ClientError, match="no identity policy allows it"):
        user.put_object(Bucket=name, Key="other/k")

    iam.delete_access_key(UserName=name, AccessKeyId=key_id)
    iam.delete_user(UserName=name)
    with pytest.raises(ClientError, match="does not exist"):
        s3.put_bucket_policy(Bucket=name, Policy=text)
    *_, namesake = new_user()
    with pytest.raises(ClientError, match="AccessDenied"):
        namesake.put_object(Bucket=name, Key=f"{name}/k")
    assert arn not in s3.get_bucket_policy(Bucket=name)["Policy"]
    s3.put_bucket_policy(Bucket=name, Policy=text)
    namesake.put_object(Bucket=name, Key=f"{name}/k")
