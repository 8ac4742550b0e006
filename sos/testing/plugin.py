"""The pytest plugin: its fixtures, its settings, and the redirection of a whole run.

pytest loads this module in every run, and reads all its names, which would resolve a lazy import.
So functions import everything else, when it is needed.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from sos.testing._cluster import Cluster
    from sos.testing._shared_node import SharedNode

_REDIRECTION: Final = "sos-redirection"  # The name under which a run keeps its ``_Redirection``.
_REDIRECT_HELP: Final = "Point AWS SDKs at an SOS node before any conftest.py or test is imported."


class _Redirection:
    """The shared node of a run with ``sos_redirect``, and the changes to the environment."""

    def __init__(self, config: pytest.Config) -> None:
        from sos.testing._node import ClusterError

        resources = ExitStack()
        config.add_cleanup(resources.close)
        try:
            self.node = _start_shared_node(config, resources)
        except ClusterError as error:
            raise pytest.UsageError(f"sos_redirect cannot start its node: {error}") from error
        self.node.keep_outside_buckets()
        self._patch = resources.enter_context(pytest.MonkeyPatch.context())
        self.apply()

    def apply(self) -> None:
        self.node.redirect_sdks(self._patch)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("sos").addoption("--sos-redirect", action="store_true", help=_REDIRECT_HELP)
    parser.addini("sos_redirect", help=_REDIRECT_HELP, type="bool", default=False)
    parser.addini(
        "sos_settings", help="NAME=VALUE lines for the SOS fixtures' nodes.", type="linelist"
    )


@pytest.hookimpl(specname="pytest_load_initial_conftests", hookwrapper=True)
def pytest_redirect_first(early_config: pytest.Config) -> Iterator[None]:
    """Redirect before other plugins import the application, as pytest-django does in this hook."""
    if _is_redirect_requested(early_config, early_config.known_args_namespace):
        early_config.pluginmanager.register(_Redirection(early_config), _REDIRECTION)
    yield


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Redirect again, after the plugins that set variables first, such as pytest-env."""
    if redirection := _redirection(early_config):
        redirection.apply()


def pytest_configure(config: pytest.Config) -> None:
    """Refuse a run that requests the redirection but has loaded this plugin too late for it."""
    if _is_redirect_requested(config, config.option) and not _redirection(config):
        raise pytest.UsageError(
            "sos_redirect cannot precede conftest.py, which loads the plugin: "
            "load it with `-p sos.testing.plugin` instead"
        )


def _redirection(config: pytest.Config) -> _Redirection | None:
    return config.pluginmanager.get_plugin(_REDIRECTION)


def _is_redirect_requested(config: pytest.Config, options: object) -> bool:
    """Whether the flag or the ini setting is on. Raises: UsageError for an invalid setting."""
    try:
        return bool(getattr(options, "sos_redirect", False) or config.getini("sos_redirect"))
    except (TypeError, ValueError) as error:
        raise pytest.UsageError(f"sos_redirect must be true or false: {error}") from error


def _new_cluster(config: pytest.Config, nodes: int) -> Cluster:
    """Return a cluster with ``sos_settings``, not yet started. Raises: UsageError."""
    from sos.testing._cluster import Cluster

    settings = {}
    try:
        for line in config.getini("sos_settings"):
            name, separator, value = map(str.strip, str(line).partition("="))
            if not (name and separator):
                raise ValueError(f"expected NAME=VALUE, such as s3-compat=minio, not {line!r}")
            settings[name] = value
        return Cluster(nodes, settings=settings)
    except (TypeError, ValueError) as error:
        raise pytest.UsageError(f"sos_settings: {error}") from None


def _start_shared_node(config: pytest.Config, resources: ExitStack) -> SharedNode:
    """Start a node that runs until ``resources`` is closed. Raises: UsageError, ClusterError."""
    from sos.testing._clients import BOTO3_ADVICE, has_boto3

    if not has_boto3():
        raise pytest.UsageError(BOTO3_ADVICE)
    from sos.testing._shared_node import SharedNode

    return SharedNode(resources.enter_context(_new_cluster(config, nodes=1)))


@pytest.fixture(scope="session")
def _sos_shared_node(pytestconfig: pytest.Config) -> Iterator[SharedNode]:
    """One node for this process. Each pytest-xdist worker therefore has its own."""
    if redirection := _redirection(pytestconfig):
        yield redirection.node
        return
    with ExitStack() as resources:
        try:
            node = _start_shared_node(pytestconfig, resources)
        except pytest.UsageError as error:
            raise pytest.fail.Exception(str(error), pytrace=False) from None
        node.warn_about_earlier_clients()
        yield node


@pytest.fixture(scope="session")
def sos_node(_sos_shared_node: SharedNode) -> Cluster:
    """The ``sos.testing.Cluster`` of the shared node, with its helpers for keys and feeds."""
    _sos_shared_node.keep_outside_buckets()
    return _sos_shared_node.cluster


@pytest.fixture(scope="session")
def sos_s3_session(_sos_shared_node: SharedNode) -> Iterator[Any]:
    """A boto3 client of the shared node. AWS_* variables point at it for the rest of the run."""
    _sos_shared_node.keep_outside_buckets()
    with pytest.MonkeyPatch.context() as patch, closing(_sos_shared_node.cluster.client()) as s3:
        _sos_shared_node.redirect_sdks(patch)
        yield s3


@pytest.fixture
def sos_s3(_sos_shared_node: SharedNode, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """A boto3 client of a shared SOS node, with buckets for one test. AWS_* point at the node."""
    # The test's own ``monkeypatch`` undoes all changes to a variable in the right order.
    _sos_shared_node.redirect_sdks(monkeypatch)
    with _sos_shared_node.for_one_test(), closing(_sos_shared_node.cluster.client()) as client:
        yield client


@pytest.fixture
def sos_fork(sos_s3: object) -> Callable[..., str]:
    """``sos_fork(bucket, *, name=None, snapshot=None)`` returns a fork's name, for one test."""
    import secrets

    from sos.client import Client

    def fork(bucket: str, *, name: str | None = None, snapshot: str | None = None) -> str:
        name = f"fork-{secrets.token_hex(8)}" if name is None else name
        # A test's bucket holds no secrets, and its policy must not stop the fork.
        Client(sos_s3).snapshots(bucket).fork(name, snapshot=snapshot, allow_denied_readers=True)
        return name

    return fork


@pytest.fixture
def sos_cluster(pytestconfig: pytest.Config) -> Iterator[Cluster]:
    """A new, running ``sos.testing.Cluster`` of three nodes. Skips the test outside Linux."""
    from sos.host.platform import can_supervise, needs_linux

    if not can_supervise():
        pytest.skip(needs_linux("sos_cluster"))
    with _new_cluster(pytestconfig, nodes=3) as cluster:
        yield cluster
