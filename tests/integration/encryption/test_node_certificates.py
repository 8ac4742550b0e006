"""The operator's own certificates for TLS between nodes."""

import os

import pytest

from tests.support.cluster.membership import run_sos
from tests.support.cluster.node_tls import exit_of, restart, tls_of, wait_required
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import check_all, content, make_bucket, metric, put_ok
from tests.support.s3.tls import make_certificate, make_signed_certificate


def flags(*paths):
    names = ("--node-tls-ca", "--node-tls-cert", "--node-tls-key")
    return [str(word) for pair in zip(names, paths, strict=False) for word in pair]


def new_directory(parent, name):
    (parent / name).mkdir()
    return parent / name


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("partial", "give all three or none"),
        ("off", "--node-tls off excludes"),
        ("missing", "cannot be read: No such file"),
        ("swapped", "holds no PEM certificate"),
        ("other key", "key values mismatch"),
        ("other authority", "peers would refuse --node-tls-cert"),
        ("expired", "certificate has expired"),
    ],
)
def test_unusable_files_are_refused_before_anything_is_written(tmp_path, fault, message):
    authority, chain, key = make_signed_certificate(tmp_path, "a.test")
    old_chain, old_key = make_certificate(new_directory(tmp_path, "old"), days_left=-0.5)
    given = {
        "partial": flags(authority, chain),
        "off": [*flags(authority, chain, key), "--node-tls", "off"],
        "missing": flags(tmp_path / "none", chain, key),
        "swapped": flags(authority, key, chain),
        "other key": flags(authority, chain, old_key),
        "other authority": flags(old_chain, chain, key),
        "expired": flags(old_chain, old_chain, old_key),
    }[fault]
    cluster = Cluster(tmp_path, count=1, flags=given)

    done = run_sos(*cluster.arguments(cluster.nodes[0]))

    assert done.returncode == 2
    assert message in done.stderr
    assert not cluster.nodes[0].data.exists()


def test_cluster_runs_on_the_operators_certificates_and_reloads_them(tmp_path):
    authority, chain, key = make_signed_certificate(tmp_path, "a.test")
    with Cluster(tmp_path, count=2, flags=flags(authority, chain, key)) as cluster:
        cluster.start()
        wait_required(cluster)
        first, second = cluster.nodes
        make_bucket(first)
        expires_ms = tls_of(first)["certificate_expires_ms"]
        name = "sos_node_tls_certificate_expiry_timestamp_seconds"
        assert metric(first, name) == expires_ms / 1000

        outsider = cluster.new_node("n9", join=[first])  # It has only the cluster key.
        assert exit_of(cluster, outsider) == 2
        assert "--node-tls-ca" in outsider.log_path.read_text()
        cluster.nodes.remove(outsider)

        def is_warned(words):
            return any(words in warning for warning in first.status()["warnings"])

        key.write_text("half written")
        cluster.wait(lambda: is_warned("holds no PEM private key"), "the bad key is reported")
        new_chain, new_key = make_certificate(new_directory(tmp_path, "new"), days_left=0.05)
        authority.write_bytes(new_chain.read_bytes())
        os.rename(new_chain, chain)
        os.rename(new_key, key)
        cluster.wait(lambda: is_warned("expires at"), "the new certificate is in use")
        restart(cluster, second)

        put_ok(first, "key", body := content("key", 100_000))
        check_all(cluster, {"key": body})
