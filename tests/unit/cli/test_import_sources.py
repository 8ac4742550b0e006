"""How `sos import` reads its sources from the command line."""

from click.testing import CliRunner

from sos.cli.transfer import importer


def test_last_of_several_endpoints_wins(monkeypatch):
    def stop(url, _environment, **_flags):
        raise SystemExit(url)

    monkeypatch.setattr(importer, "settings_from_environment", stop)
    words = ["--from", "http://first", "--from", "http://last", "--admin", "127.0.0.1:1"]

    assert CliRunner().invoke(importer.import_buckets, words).output == "http://last\n"
    assert "one endpoint" in CliRunner().invoke(importer.import_buckets, [*words, "extra"]).output
