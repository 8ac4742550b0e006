"""The target's master key changes while `sos mirror create` or `set` asks the source."""

import pytest

from tests.support.cluster.master_keys import NEW_KEY, give_keys
from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.nodes import MASTER_KEY
from tests.support.cluster.restores import admin_of, sos


@pytest.mark.parametrize("command", ["create", "set"])
def test_the_secret_is_sealed_with_the_key_that_became_current(tmp_path, command):
    with two_sites(tmp_path, target_environment={}) as sites:
        (node,) = sites.target.nodes
        sites.target.stop_node(node)
        give_keys(node, MASTER_KEY)
        sites.target.start()
        sites.target.wait(lambda: "master_key.adopted" in node.log_path.read_text(), "adoption")
        sites.source_s3.create_bucket(Bucket="data")
        sites.source_s3.put_object(Bucket="data", Key="key", Body=b"x")
        if command == "set":
            assert (
                sites.mirror("create", "data", "--from", sites.source.nodes[0].endpoint).exit_code
                == 0
            )
        give_keys(node, MASTER_KEY, NEW_KEY)
        rotations = []

        def rotate_before_the_first_reply(data):
            if not rotations:
                rotations.append(sos("master-key", "rotate", *admin_of(node)).returncode)
            return data

        sites.link.alter = rotate_before_the_first_reply
        done = sites.mirror(command, "data", "--from", sites.link.url)

        assert done.exit_code == 0, (done.output, done.exception)
        assert rotations == [0]
        sites.wait_equal("data")
