"""`sos demo` and ``sos.testing`` generate a master key."""

import json
from contextlib import closing

from sos.cli.target.directories import DEMO_STATE_FILE
from sos.cli.trials.demo_setup import demo_configs
from sos.testing import Cluster


def demo_keys(directory):
    configs = demo_configs(3, str(directory), 9000, 9400)
    (keys,) = {(config.secrets.cluster_key, config.secrets.master_key) for config in configs}
    return keys


def test_demo_directory_keeps_its_master_key(tmp_path):
    cluster_key, master_key = demo_keys(tmp_path)

    assert len(master_key) == 64
    assert demo_keys(tmp_path) == (cluster_key, master_key)


def test_demo_directory_of_a_release_gets_a_master_key(tmp_path):
    state = {"cluster_key": "ab" * 32, "ports": [20000, 20002, 20004]}
    (tmp_path / DEMO_STATE_FILE).write_text(json.dumps(state))

    cluster_key, master_key = demo_keys(tmp_path)

    assert (cluster_key, len(master_key)) == (state["cluster_key"], 64)
    assert demo_keys(tmp_path) == (cluster_key, master_key)


def test_test_cluster_serves_sse_s3():
    with Cluster(nodes=1) as cluster, closing(cluster.client(0)) as s3:
        s3.create_bucket(Bucket="data")
        s3.put_object(Bucket="data", Key="k", Body=b"secret", ServerSideEncryption="AES256")

        reply = s3.get_object(Bucket="data", Key="k")

        assert (reply["ServerSideEncryption"], reply["Body"].read()) == ("AES256", b"secret")
