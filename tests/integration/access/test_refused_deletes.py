"""Refused requests use up nothing that other requests need."""

from sos.catalog.store.environment import READERS_MAX
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import s3_client
from tests.support.s3.raw_client import Credentials, RawClient


def test_refused_deletes_leave_the_catalog_readable(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        [node] = cluster.nodes
        s3 = s3_client(node)
        s3.create_bucket(Bucket="photos")
        s3.delete_public_access_block(Bucket="photos")  # Gateways now decide, and not apply.
        s3.put_object(Bucket="photos", Key="cat", Body=b"meow")
        with RawClient(
            node.host, node.s3_port, Credentials(access_key="", secret_key="")
        ) as client:
            for _ in range(3 * READERS_MAX):
                client.send(b"DELETE /photos/cat HTTP/1.1\r\nhost: localhost\r\n\r\n")
                assert client.receive().code == "AccessDenied"
        assert s3.get_object(Bucket="photos", Key="cat")["Body"].read() == b"meow"
