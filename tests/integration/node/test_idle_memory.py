"""An idle node's memory is mostly the code that it has loaded. These counts keep that small."""

import re
import subprocess
import sys

from botocore.exceptions import BotoCoreError, ClientError

from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.operator import s3_client

# A node loads each of these only for a request or a setting that needs it.
LOADED_ON_DEMAND = {
    *("aiohttp", "botocore", "joserfc", "lxml", "prometheus_client", "pyeclib", "rich", "yarl"),
    *("aiokafka", "dateutil", "cryptography.x509"),
    *("sos.admin.http_server", "sos.console", "sos.iam.declaration", "sos.minio.admin.routes"),
    *("sos.mirror", "sos.tools"),
}
# The objects that a supervisor shares with its children. Each thousand take about 0.14 MiB. Before
# you raise this budget, try a ``lazy import`` of the code that an idle node does not run.
BLOCKS_MAX = 395_000
COUNT_BLOCKS = """
import sys
from sos.host.imports import preload
preload(["sos.cli.commands", "sos.cli.serve", "sos.config.loader", "sos.node.supervisor"])
sys.modules["sos.node.startup.launcher"].preload_processes()
print(sys.getallocatedblocks())
"""


def test_node_that_stores_objects_loads_no_other_feature(tmp_path, monkeypatch):
    monkeypatch.setattr(FORK_SERVERS, "are_used", False)  # A fork server has loaded everything.
    with Cluster(tmp_path, count=1, environment={"PYTHONPROFILEIMPORTTIME": "1"}) as cluster:
        (node,) = cluster.nodes
        cluster.start_node(node)  # ``start`` would ask the admin port, which loads its server.
        client = s3_client(node)

        def has_bucket():
            try:
                return client.create_bucket(Bucket="bucket")
            except BotoCoreError, ClientError:
                return None

        cluster.wait(has_bucket, "the node serves S3", deadline_s=60)
        client.put_object(Bucket="bucket", Key="key", Body=b"body")
        assert client.get_object(Bucket="bucket", Key="key")["Body"].read() == b"body"
        log = node.log_path.read_text()

    loaded = set(re.findall(r"(?m)^import time:.*\| +(\S+)$", log))
    assert {"sos.s3.app", "sos.raft.node"} <= loaded
    assert not loaded & LOADED_ON_DEMAND


def test_shared_code_keeps_its_budget_of_objects():
    command = [sys.executable, "-c", COUNT_BLOCKS]
    subprocess.check_output(command, cwd=REPOSITORY, timeout=120)  # Compiling leaves more objects.

    assert int(subprocess.check_output(command, cwd=REPOSITORY, timeout=120)) <= BLOCKS_MAX
