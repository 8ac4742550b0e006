"""Condition keys that describe a bucket, and the names of statements."""

import pytest

from tests.support.cluster.identity import allow, aws_client, create_user, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, run_json


@pytest.mark.parametrize("key", ["aws:ResourceAccount", "s3:ResourceAccount"])
def test_resource_account_is_the_buckets_owner(node, iam, sts, connect, name, key):
    number = sts.get_caller_identity()["Account"]
    user, pair = create_user(iam, name, allow("s3:*", Condition={"StringEquals": {key: number}}))
    run_json(node, "account", "create", name)
    made = run_json(node, "key", "create", "--account", name)
    other = connect(
        "s3", {"AccessKeyId": made["access_key"], "SecretAccessKey": made["secret_key"]}
    )
    foreign = f"{name}-other"
    other.create_bucket(Bucket=foreign)
    shared = allow("s3:PutObject", Condition={"StringNotEquals": {key: number}})
    shared |= {"Principal": {"AWS": user}, "Resource": f"arn:aws:s3:::{foreign}/*"}
    other.put_bucket_policy(Bucket=foreign, Policy=policy(shared))

    own = connect("s3", pair)
    own.create_bucket(Bucket=name)
    own.put_object(Bucket=name, Key="a")
    assert error_code(own.put_object, Bucket=foreign, Key="a") == "AccessDenied"
    iam.put_user_policy(UserName=name, PolicyName="all", PolicyDocument=policy(allow("s3:*")))
    own.put_object(Bucket=foreign, Key="a")


def test_statements_need_different_sids(iam, name):
    document = policy(allow("s3:GetObject", Sid="Same"), allow("s3:PutObject", Sid="Same"))
    code = error_code(iam.create_policy, PolicyName=name, PolicyDocument=document)
    assert code == "MalformedPolicyDocument"


def test_location_constraint_decides_the_creation_of_a_bucket(tmp_path):
    with Cluster(tmp_path, count=1, environment={"SOS_S3_ANY_REGION": "true"}) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        right = allow("s3:CreateBucket", Condition={"StringLike": {"s3:LocationConstraint": "eu*"}})
        own = aws_client(node, "s3", create_user(aws_client(node, "iam"), "app", right)[1])

        def create(region):
            own.create_bucket(
                Bucket=region, CreateBucketConfiguration={"LocationConstraint": region}
            )

        create("eu-west-1")
        assert error_code(create, region="us-west-2") == "AccessDenied"
