"""Backups that are hard to read: passphrases with blanks, and archived packs."""

from copy import replace

import pytest
from click.testing import CliRunner

from sos.cli.commands import sos
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_replies import Reply, S3Refused
from tests.support.cluster import backups
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import content, delete_ok, make_bucket, put_ok
from tests.support.cluster.operator import s3_client
from tests.support.release.fixtures import Fixture


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("node"), count=1) as cluster:
        cluster.start()
        make_bucket(cluster.nodes[0])
        put_ok(cluster.nodes[0], "kept", content("kept", 70_000))
        yield cluster.nodes[0]


def locked_with(directory, text):
    (directory / "passphrase").write_text(text)
    return directory / "backups", "--passphrase-file", directory / "passphrase"


def test_blanks_are_not_part_of_a_new_passphrase(node, tmp_path):
    create = ("backup", "create", *backups.admin(node))
    assert backups.run(*create, *locked_with(tmp_path, " \n")).returncode == 2

    padded = locked_with(tmp_path, "\n two words\u00a0\t\r\n")
    assert "blanks" in backups.run(*create, *padded).stderr

    assert backups.succeed("backup", "list", *padded)
    assert backups.succeed("backup", "list", *locked_with(tmp_path, "two words"))


@pytest.mark.parametrize(
    ("saved", "typed"), [("two words \n", "two words"), ("\t two words \n", "\t two words ")]
)
def test_backup_that_0_5_0_locked_with_blanks_opens(tmp_path, saved, typed):
    fixture = Fixture("0.5.0-passphrases", tmp_path)
    (tmp_path / fixture.manifest["backups"][saved]).rename(tmp_path / "backups")

    with fixture.serving(at_own_time=False) as node:
        backups.succeed("backup", "create", *locked_with(tmp_path, saved), *backups.admin(node))

    assert len(backups.succeed("backup", "verify", *locked_with(tmp_path, typed))["backups"]) == 2


def test_archived_packs_are_reported_and_not_taken_for_damage(node, monkeypatch):
    s3 = s3_client(node)
    place = ("s3://cold", "--endpoint", f"http://127.0.0.1:{node.s3_port}")
    s3.create_bucket(Bucket="cold")
    put_ok(node, "dropped", content("dropped", 700_000))
    backups.succeed("backup", "create", *place, *backups.admin(node))
    delete_ok(node, "dropped")
    (pack,) = (e["Key"] for e in s3.list_objects_v2(Bucket="cold", Prefix="packs/")["Contents"])
    s3.copy_object(Bucket="cold", Key=pack, CopySource=f"cold/{pack}", StorageClass="GLACIER_IR")

    async def refuse_the_pack(client, *request, send=S3Client.request, **options):
        """Imitates an archive tier, which SOS lacks."""
        if request == ("GET", "cold", pack):
            body = b"<Error><Code>InvalidObjectState</Code></Error>"
            raise S3Refused("GET", Reply(status=403, headers={}, raw_headers=(), body=body))
        reply = await send(client, *request, **options)
        return replace(reply, body=reply.body.replace(b">GLACIER_IR<", b">GLACIER<"))

    def backup(*words):
        return CliRunner().invoke(sos, ["backup", *words, *place], env=backups.environment())

    with monkeypatch.context() as patch:
        patch.setattr(S3Client, "request", refuse_the_pack)
        assert "archived 1 of the packs" in backup("create", *backups.admin(node)).stderr
        assert f"{pack} is archived" in str(backup("verify").exception)
        assert "archived 1 of the partly used" in backup("prune", "--keep-last", "1").stderr

    assert backups.succeed("backup", "verify", *place)["is_intact"]
    assert not s3.list_objects_v2(Bucket="cold", Prefix="damaged/")["KeyCount"]
