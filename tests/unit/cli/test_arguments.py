"""Arguments of one kind share one parser, and every flag has a rule for its repetition.

The cases come from the tree of commands, so they also cover a command that is added later.
"""

import re
import shlex

import click
import pytest
from click.testing import CliRunner

from sos.cli import quantities
from sos.cli.buckets.arguments import KEY_TEXT, Bucket
from sos.cli.commands import sos
from sos.cli.completion.kinds import Name, Names
from sos.cli.completion.request import answer
from sos.cli.node_options import NodeCommand
from sos.cli.repetition import OneValueOption
from sos.cli.target.flags import admin_option_of
from sos.config.parsers import BUCKET_LIST
from tests.support.cluster import shell
from tests.support.cluster.command_cases import find, visible
from tests.support.cluster.nodes import REPOSITORY

# A node's flags are settings, which tests/unit/config covers. Two commands have MinIO's flags.
COMMANDS = {
    path: command
    for path, command in visible()
    if not isinstance(command, click.Group | NodeCommand)
    and path not in ("minio server", "minio plan")
}
PARAMS = [(path, param) for path, command in COMMANDS.items() for param in command.params]

# The flags whose last value wins. A flag that decides access or deletion does not belong here, and
# is declared with ``one_value_option``.
LAST_WINS_EVERYWHERE = """
    --admin --admin-ca --admin-token-file --data --endpoint --profile --passphrase-file
    --master-key-file --master-key-command --cluster-key-file --wait --timeout --name --description
"""
LAST_WINS = {
    "user|group|role|policy|issuer|session": "--account",
    "(user|group|role|policy) list|snapshot diff": "--prefix",
    "backup": "--backup --bytes-s",
    "bench|prove": """
        --access-key --secret-key --session-token --region --ca --stores --seconds --rounds
        --bucket --minutes --clients --rate --json --html
    """,
    "bucket fork": "--snapshot",
    "bucket quota": "--bytes --objects",
    "bucket website": "--index --error --fallback --rules --redirect-all",
    "cluster rotate-key": "--new-key-file",
    "demo": "--nodes --s3-port --admin-port",
    "disk retire": "--erasure",
    "helm": "--values --s3-url --revision --latest-revision --user-tag --api --service-account",
    "import": "--parallel --version-map",
    "issuer": "--token-file --client-id --client-secret-file --display-name",
    "member add": "--role",
    "mirror": "--from --access-key --secret-key-file --ca-file --bandwidth",
    "recover": "--epoch",
    "restore": "--listen --backup --snapshot",
    "snapshot create": "--at",
    "status": "--every",
    "task cancel": "--bucket",
    "trace": "--bucket --key --prefix --access-key --slower-than",
    "watch": "--prefix --after",
    "webhook create": "--secret-file --auth-token-file",
}
# Two values of each type. Any other type takes the pair of paths.
SAMPLES = {"duration": ("2h", "3h"), "bucket": ("one", "two"), "n": ("1", "2")}
SAMPLES["integer range"] = SAMPLES["n"]


def cases(is_selected):
    selected = [(path, param) for path, param in PARAMS if is_selected(path, param)]
    ids = [f"{path} {param.opts[0]}" for path, param in selected]
    return pytest.mark.parametrize(("path", "param"), selected, ids=ids)


def parse(path, param, *words):
    """Return what the command receives for ``param``, if no other argument is required."""
    command = click.Command(path, params=[param])
    parser = command.make_parser(click.Context(command))
    context = click.Context(COMMANDS[path])
    return param.handle_parse_result(context, parser.parse_args([*words])[0], [])[0]


def parse_one(path, param, text):
    flag = param.opts[:1] if isinstance(param, click.Option) else ["--"]
    parsed = parse(path, param, *flag, text)
    return parsed[0] if isinstance(parsed, tuple) else parsed


def names_a_bucket(path, param):
    """Judge by what the help says, and not by the type, which is under test."""
    if isinstance(param, click.Option):
        is_named = re.search("bucket|--into", param.opts[0]) or param.metavar == "BUCKET"
        return not param.is_flag and bool(is_named)
    name = param.human_readable_name.strip("[].")
    is_in_group = path.startswith("bucket ") and name in ("NAME", "NEW")
    return is_in_group or name in ("BUCKET", "BUCKETS")


def takes_one_value(param):
    has_values = isinstance(param, click.Option) and (param.secondary_opts or not param.is_flag)
    return bool(has_values) and not param.multiple


# --- kinds of arguments ---------------------------------------------------------------------------
def test_the_arguments_that_name_a_bucket_are_those_with_its_type():
    typed = [(path, param.name) for path, param in PARAMS if isinstance(param.type, Bucket)]
    assert typed == [(path, param.name) for path, param in PARAMS if names_a_bucket(path, param)]
    assert len(typed) > 60


def takes_a_name(path, param):
    """Judge by what the help says, and not by the type, which is under test."""
    label = f"{param.opts[0]} {param.metavar or ''}".lower()
    nouns = r"(^|\W)(user|group|role|polic(y|ie)|snapshot|mirror|bucket)s?([ \[]|$)"
    groups = ("user", "group", "role", "policy", "session", "snapshot", "mirror")
    is_subject = path.startswith(groups) and param.opts[0] in ("name", "old", "new")
    has_text = not getattr(param, "is_flag", False) and not isinstance(param.type, click.Choice)
    return has_text and bool(names_a_bucket(path, param) or is_subject or re.search(nouns, label))


def test_tab_completes_every_name_that_exists_in_the_cluster():
    new = {
        f"{noun} create name" for noun in ["bucket", "snapshot", "user", "group", "role", "policy"]
    }
    new.add("bucket fork new")
    of_another_store = {"import --bucket", "prove --bucket", "restore --bucket"}
    of_another_store |= {"restore --snapshot", "issuer map --group", "issuer unmap --group"}
    incomplete = set()
    for path, param in PARAMS:
        if isinstance(param.type, Name) and param.type.names:
            option = admin_option_of(COMMANDS[path])
            assert option.is_for_s3_port or param.type.names is not Names.SNAPSHOTS, path
        elif takes_a_name(path, param):
            incomplete.add(f"{path} {param.opts[0]}")
    assert incomplete == new | of_another_store


@cases(names_a_bucket)
def test_a_bucket_has_the_same_spellings_everywhere(path, param):
    for text in ("photos", "photos/", "s3://photos", "s3://photos/", "S3://photos", " photos\r"):
        assert parse_one(path, param, text) == "photos"
    for text in ("s3://photos/2026/", "photos/2026", "photos/*", "photos//"):
        with pytest.raises(click.UsageError, match="write photos"):
            parse_one(path, param, text)
    for text in ("s3://", "/", "/photos", "s3:///photos", "s3:/photos", "https://photos", "\udcff"):
        with pytest.raises(click.UsageError):
            parse_one(path, param, text)


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("key create --bucket s3://photos/2026/", "write photos --prefix 2026/"),
        ("bucket public photos/2026/*", "write photos --prefix 2026/"),
        ("watch photos/a;b", "write photos --prefix 'a;b'"),
        ("bucket public photos/*", "write photos if you mean all of it"),
        ("user remove-access app --bucket photos/2026/", "write photos --prefix 2026/"),
        ("restore dir --bucket old --into photos/2026/", "write photos if you mean all of it"),
        ("user create app --access read --access write", "`add-access`"),
        ("user key create app --access read --access write", "create a key for each level"),
        ("recover dir --only n1 --only n2", "give one list with commas"),
    ],
)
def test_a_refusal_says_what_to_write(line, advice):
    words = line.split()
    path = next(path for path in COMMANDS if words[: len(path.split())] == path.split())
    with pytest.raises(click.UsageError, match=re.escape(advice)):
        find(path).make_context(path, words[len(path.split()) :])


@pytest.mark.parametrize("name", ["Old_Name", "fast--usw2-az1--x-s3"])
def test_another_store_keeps_its_own_rules_for_names(name):
    assert find("prove").make_context("prove", ["--bucket", name]).params["bucket"] == name


def test_a_node_takes_the_same_spellings_of_a_bucket():
    assert BUCKET_LIST.parse("s3://photos,photos/ logs") == ("photos", "logs")
    with pytest.raises(ValueError, match="write photos"):
        BUCKET_LIST.parse("s3://photos/2026/")


@cases(lambda path, param: param.opts == ["--prefix"] and not path.endswith(" list"))
def test_a_prefix_is_taken_exactly(path, param):
    assert param.type is KEY_TEXT
    assert parse_one(path, param, " a b/ ") == " a b/ "
    for text in ("\udcff", "é" * 513):
        with pytest.raises(click.UsageError, match="UTF-8"):
            parse_one(path, param, text)


def test_no_number_bypasses_the_shared_parsers():
    numbers = click.types.IntParamType | click.types.FloatParamType
    others = [
        f"{path} {param.opts[0]}"
        for path, param in PARAMS
        if isinstance(param.type, numbers) or param.metavar in ("N", "SECONDS", "SIZE", "COUNT")
        if type(param.type).__module__ != quantities.__name__
    ]
    assert others == ["prove --rate"]  # The only argument of its kind.


@cases(lambda _, param: isinstance(param.type, quantities.Timespan))
def test_a_flag_with_a_unit_also_takes_a_duration(path, param):
    number = 2 if param.opts == ["--minutes"] else 120
    assert parse_one(path, param, "2m") == parse_one(path, param, str(number)) == number
    for text in ("nan", "-1", "soon", ""):
        with pytest.raises(click.UsageError):
            parse_one(path, param, text)


# --- repeated flags -------------------------------------------------------------------------------
def last_wins(path, param):
    listed = [flags for commands, flags in LAST_WINS.items() if re.match(rf"({commands})\b", path)]
    return param.opts[0] in " ".join([LAST_WINS_EVERYWHERE, *listed]).split()


def test_every_flag_with_one_value_has_a_rule_for_its_repetition():
    undecided = [
        f"{path} {param.opts[0]}"
        for path, param in PARAMS
        if takes_one_value(param) and last_wins(path, param) == isinstance(param, OneValueOption)
    ]
    assert not undecided, "declare these with one_value_option, or else list them in LAST_WINS"


def test_no_two_flags_write_one_parameter():
    """Click would let the last of them win, even over a flag that refuses a second value."""
    for path, command in COMMANDS.items():
        assert len({param.name for param in command.params}) == len(command.params), path


@cases(lambda _, param: isinstance(param, OneValueOption))
def test_only_a_different_second_value_is_refused(path, param):
    flag = param.opts[0]
    if param.is_flag:
        first, second = [flag], param.secondary_opts
    else:
        texts = getattr(param.type, "choices", None) or SAMPLES.get(param.type.name, ("/a", "/b"))
        texts = ("2d", "3d") if param.type is quantities.DAYS else texts
        first, second = ([flag, text] for text in texts[:2])

    assert parse(path, param, *first, *first) == parse(path, param, *first)
    assert parse(path, param, *second) != parse(path, param, *first)
    for words in ([*first, *second], [*second, *first, *second]):
        with pytest.raises(click.UsageError, match=flag):
            parse(path, param, *words)


def test_the_manual_lists_every_flag_that_refuses_a_second_value():
    page = (REPOSITORY / "docs/reference/command-line.md").read_text()
    section = page.partition("## Repeated flags")[2].partition("\n## ")[0]
    rows = re.findall(r"(?m)^\| (`.+?) \| (.+) \|$", section)
    for path, param in PARAMS:
        if isinstance(param, OneValueOption):
            flag = "`--no-`" if param.is_flag else f"`{param.opts[0]}`"
            assert any(
                f"{path} ".startswith(f"{command} ") and flag in flags
                for commands, flags in rows
                for command in re.findall("`(.+?)`", commands)
            ), (path, flag)


def test_completion_continues_after_a_conflict(monkeypatch):
    monkeypatch.setenv("_SOS_BEFORE", "sos user create --access read --access write --no-k")
    assert b"--no-key" in answer(sos, "zsh")


def test_a_script_of_click_gets_advice_and_no_completion():
    variables = {"_SOS_COMPLETE": "bash_complete", "COMP_WORDS": "sos st", "COMP_CWORD": "1"}
    done = shell.run("", default_port=0, **variables)
    assert (done.code, done.out) == (2, "")
    assert "sos help completion" in done.err


def test_an_import_that_deletes_refuses_two_sources():
    words = "import --from http://127.0.0.1:1 --from http://127.0.0.1:2 --admin 127.0.0.1:3"
    done = CliRunner().invoke(sos, [*words.split(), "--delete"])
    assert done.exit_code == 2
    assert "different endpoints" in done.stderr


# --- empty values ---------------------------------------------------------------------------------
# A flag or an argument that decides access or deletion does not belong here.
MAY_BE_EMPTY = """
    key create --name, key limit --name, policy create --description,
    issuer enable-sign-in --display-name, issuer create --internal-url, issuer set --internal-url,
    bench --session-token, prove --session-token, status --admin, status --data, doctor --admin,
    doctor --data, watch --prefix, watch --after, user list --prefix, group list --prefix,
    role list --prefix, policy list --prefix, policy explain resource
"""


def accepts(path, param, text):
    context = click.Context(sos)
    for end in range(1, len(words := path.split()) + 1):
        context = click.Context(find(" ".join(words[:end])), parent=context)
    parser = click.Command(path, params=[param]).make_parser(context)
    flag = param.opts[:1] if isinstance(param, click.Option) else ["--"]
    try:
        param.handle_parse_result(context, parser.parse_args([*flag, text])[0], [])
    except click.UsageError:
        return False
    return True


@pytest.mark.parametrize("text", ["", " ", "\r\n"])
def test_no_flag_or_argument_takes_an_empty_value_for_its_default(text):
    accepted = {
        f"{path} {param.opts[0]}"
        for path, param in PARAMS
        if not getattr(param, "is_flag", False) and accepts(path, param, text)
    }
    expected = {name.strip() for name in MAY_BE_EMPTY.split(",")}
    if text:  # Blanks are part of a key.
        expected |= {f"{path} {param.opts[0]}" for path, param in PARAMS if param.type is KEY_TEXT}
    assert accepted == expected


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("key create --account ''", "--account is empty: give a value, or leave it out"),
        ("key create --bucket one --bucket ''", "--bucket is empty"),
        ("user key create '' --access read", "NAME is empty"),
        ("config check dir --config ''", "--config is empty"),
        ("key create --bucket one --prefix a/ --bucket two --prefix b/", "a key for each bucket"),
    ],
)
def test_a_slip_is_refused_before_any_request(line, message):
    done = CliRunner().invoke(sos, shlex.split(line), env={"SOS_ADMIN": "127.0.0.1:1"})
    assert done.exit_code == 2
    assert message in " ".join(done.stderr.split()).replace("[NAME]", "NAME")


@cases(lambda path, param: param.opts == ["--prefix"] and param.multiple and "remove" not in path)
def test_several_buckets_with_several_prefixes_are_refused(path, param):
    flags = ["--access", "read", "--bucket", "one", "--prefix", "a/", "--bucket", "two"]
    name = {"key create": [], "role create": ["name", "--trust", "file"]}.get(path, ["name"])
    words = [*path.split(), *name, *flags, "--prefix", "b/", "--admin", "127.0.0.1:1"]
    done = CliRunner().invoke(sos, words)
    assert done.exit_code == 2
    assert "every prefix in every bucket" in done.stderr
