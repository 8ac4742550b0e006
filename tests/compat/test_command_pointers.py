"""Runs every command that `sos` advises for a guess from mc or the AWS CLI."""

import re
import subprocess
import urllib.request

import pytest

from sos.cli.verbs import _FOR_S3_CLIENT
from tests.support.cluster import shell
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(REPOSITORY / "scripts")
    import clients


def test_every_advised_command_does_the_job(tmp_path):
    if not clients.is_installed("small"):
        pytest.skip("the AWS CLI is not installed: run python3 scripts/clients.py --install")
    environment = clients.client_environment(str(tmp_path), (ROOT_ACCESS_KEY, ROOT_SECRET_KEY))
    (tmp_path / "files").mkdir()
    (tmp_path / "files/a").write_text("hello")
    followed = set()

    def follow(guess, **placeholders):
        """Run the commands in the advice, and return their output."""
        refused = shell.run(f"{guess} --recursive a b", default_port=0)
        assert refused.code == 2
        followed.add(f"sos {guess}")
        values = {"URL": node.endpoint, "BUCKET": "photos", "KEY": "a", "PREFIX": "d/"}
        values |= {"FILE": "files/a", "DIR": "files", "NEW": "moved"} | placeholders
        output = ""
        for advice in re.findall("`(.+?)`", refused.err.partition(" (see ")[0]):
            program, line = re.sub("[A-Z]+", lambda word: values[word[0]], advice).split(" ", 1)
            if program == "sos":
                done = shell.run(line, default_port=0, SOS_DATA=node.data)
                assert done.code == 0, done.err
                output += done.out
            else:
                words = [clients.HOME / "small/bin" / program, *line.split()]
                output += subprocess.check_output(
                    words, cwd=tmp_path, env=environment, input="piped", text=True
                )
        return output

    with Cluster(tmp_path / "cluster", count=1) as cluster:
        cluster.start()
        [node] = cluster.nodes
        follow("mb")
        follow("cp")
        follow("put", KEY="b")
        follow("pipe", KEY="c")
        follow("sync")
        assert follow("cat", KEY="c") == "piped"
        follow("get", KEY="d/a", FILE="fetched")
        assert (tmp_path / "fetched").read_text() == "hello"
        for guess in ("share", "presign"):
            with urllib.request.urlopen(follow(guess).strip()) as response:
                assert response.read() == b"hello"
        assert re.search(r"(?s)photos +root +4 +20 B.*Total Size: 5\n", follow("du"))
        assert '"ContentLength": 5' in follow("stat")
        follow("mv", KEY="b")
        follow("rm")
        for guess in ("ls", "s3"):
            assert re.findall(r"(?m):\d\d +5 (\w+)$", follow(guess)) == ["c", "moved"]
        follow("mb", BUCKET="empty")
        follow("rb", BUCKET="empty")
        assert "empty" not in shell.run("bucket list", default_port=0, SOS_DATA=node.data).out
    assert followed >= set(_FOR_S3_CLIENT)
