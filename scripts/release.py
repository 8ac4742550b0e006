"""Build the files of a release in dist/, and test them outside the checkout. Nothing is published.

    python3 scripts/release.py                  all that this machine can build
    python3 scripts/release.py python chart     only these parts

    python   the source archive and the wheel; tested with pip, with uvx and on the newest Python
    chart    the Helm chart
    images   both images, for this machine's processor; see scripts/image.py

The script needs Linux, Git and a package index. Helm, the newest Python, and images without --base
need micromamba. Each part replaces dist/PART, and leaves no files there if it fails. The summary
names what was skipped.
"""

import argparse
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

import image
from _environment import ROOT, fail, run_inside, say
from clients import NotInstalled, install

DIST = ROOT / "dist"
_CHART = "deploy/helm/sos"
_PACKAGE_CHECKS = "tests/integration/releases/package_checks.py"
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_RELATIVE_LINK = re.compile(r"(!?)\[([^][]*)\]\((?![a-z]+:|#)([^)\s]+)\)")
VERSION_LINES = (
    ("pyproject.toml", r'^version = "(.+)"'),
    ("sos/__init__.py", r'^__version__.* = "(.+)"'),
    (f"{_CHART}/Chart.yaml", r"^version: (.+)"),
    (f"{_CHART}/Chart.yaml", r'^appVersion: "(.+)"'),
    ("deploy/kubernetes.yaml", r"image: \S+/sos:(\S+)"),
    ("CHANGELOG.md", r"^## (\S+)"),
)


class Failed(Exception):
    """A build or a test failed."""


class Skipped(Exception):
    """This machine cannot build a part. The message says what it lacks."""


@dataclass(frozen=True, slots=True)
class Build:
    """The work on one part."""

    version: str
    options: argparse.Namespace
    scratch: Path
    output: Path  # becomes dist/PART when the tests have passed
    summary: list[str] = field(default_factory=list)


def agreed_version(root: Path, tag: str | None) -> str:
    """Return the version. Exit unless all files, and the tag if there is one, name the same."""
    stated = []
    for file, pattern in VERSION_LINES:
        found = re.search(pattern, (root / file).read_text("utf-8"), re.MULTILINE)
        stated.append((file, found[1] if found else "no version"))
    (_, version), *others = stated
    problems = [f"{file} has {other}" for file, other in others if other != version]
    if tag is not None:
        if tag != f"v{version}":
            problems.append(f"the tag is {tag!r} instead of 'v{version}'")
        if f"## {version} (unreleased)" in (root / "CHANGELOG.md").read_text("utf-8"):
            problems.append("CHANGELOG.md calls it unreleased")
    if problems:
        fail(f"pyproject.toml has version {version}, but {', and '.join(problems)}")
    return version


def _run(*command: str | Path) -> str:
    """Run a program, and return its output. The output is shown only after a failure."""
    try:
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    except OSError as error:
        raise Failed(f"cannot run {command[0]}: {error.strerror}") from error
    if done.returncode != 0:
        say(done.stdout + done.stderr)
        raise Failed(f"{Path(command[0]).name} failed; see its output above")
    return done.stdout


def _copy_tracked(target: Path, *paths: str) -> None:
    """Copy only files that Git tracks, so that no stray file gets into a release."""
    for name in _run("git", "ls-files", "-z", *paths).split("\0"):
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)


def _test(build: Build, *arguments: str, **variables: str) -> None:
    """Run a Python command that takes pytest's options, and add each result to the summary."""
    report = build.scratch / "report.xml"
    code = image.call(sys.executable, *arguments, f"--junitxml={report}", **variables)
    if not report.exists():
        raise Failed("no test ran; see the output above")
    for case in ElementTree.parse(report).iter("testcase"):
        name = case.get("name")
        if case.find("failure") is not None or case.find("error") is not None:
            build.summary.append(f"FAILED {name}")
        elif (skip := case.find("skipped")) is not None:
            build.summary.append(f"skipped {name}: {skip.get('message')}")
        else:
            facts = "".join(f", {fact.get('value')}" for fact in case.iter("property"))
            build.summary.append(f"passed {name}{facts}")
    if added := os.environ.get("PYTEST_ADDOPTS"):
        build.summary.append(f"PYTEST_ADDOPTS may have left out tests: {added}")
    if code != 0:
        raise Failed("the tests did not pass; see the output above")


def prepare_package_page(source: Path, version: str, repository_url: str | None) -> None:
    """Make the README's relative links absolute, or else plain text. PyPI cannot resolve them."""

    def resolved(link: re.Match[str]) -> str:
        image_mark, text, path = link.groups()
        if repository_url is None:
            return "" if image_mark else text
        view = "raw" if image_mark else "blob"
        return f"{image_mark}[{text}]({repository_url}/{view}/v{version}/{path})"

    readme = source / "README.md"
    readme.write_text(_RELATIVE_LINK.sub(resolved, readme.read_text("utf-8")), "utf-8")
    if repository_url is not None:
        with (source / "pyproject.toml").open("a", encoding="utf-8") as project:
            project.write(f'\n[project.urls]\nSource = "{repository_url}"\n')


def build_python(build: Build) -> None:
    if build.options.strict and not shutil.which("micromamba"):
        raise Skipped("the newest Python needs micromamba")
    source = build.scratch / "source"
    _copy_tracked(source, "sos", "pyproject.toml", "README.md", "LICENSE")
    prepare_package_page(source, build.version, build.options.repository_url)
    if build.options.repository_url is None:
        build.summary.append("the page for PyPI has no links; for a release, use --repository-url")
    # `build` makes the wheel from the source archive. Without isolation, setuptools is the lock's.
    _run(sys.executable, "-m", "build", "--no-isolation", "--outdir", build.output, source)
    _test(
        build,
        *("-m", "pytest", _PACKAGE_CHECKS, f"--basetemp={build.scratch / 'tests'}"),
        "--override-ini=junit_family=xunit1",  # This format has properties for each test.
        PACKAGES=str(build.output),
        PACKAGE_SOURCE=str(source),
        UV=str(install("uv") / "bin" / "uv"),
    )


def build_chart(build: Build) -> None:
    try:
        helm = install("helm") / "bin" / "helm"
    except NotInstalled as error:
        raise Skipped(f"cannot install Helm: {error}") from error
    _copy_tracked(build.scratch, _CHART)
    values = build.scratch / _CHART / "values.yaml"
    [(line, placeholder)] = re.findall(r"(?m)^(  repository: (\S+).*)", values.read_text())
    if repository := build.options.image_repository:
        values.write_text(values.read_text().replace(line, f"  repository: {repository}"))
    _run(helm, "package", values.parent, "--destination", build.output)
    archive = build.output / f"sos-{build.version}.tgz"
    _run(helm, "lint", "--strict", archive)
    expected = f"{repository or placeholder}:{build.version}"
    for replicas in (1, 3):
        manifests = _run(helm, "template", "sos", archive, f"--set=replicas={replicas}")
        used = set(re.findall(r'\bimage: "(.+)"', manifests))
        if used != {expected}:
            raise Failed(f"the chart uses the images {sorted(used)} instead of {expected}")
    build.summary.append(f"passed helm lint, and helm template with the image {expected}")


def build_images(build: Build) -> None:
    if not image.can_build(build.options.base):
        raise Skipped(f"the images need {image.NEEDS}")
    architecture = _ARCHITECTURES.get(platform.machine())
    if architecture is None:
        raise Skipped("the images need an amd64 or arm64 machine")
    base = [f"--base={build.options.base}"] if build.options.base else []
    _test(build, "scripts/image.py", *base)
    for name in image.TARGETS:
        archive = build.output / f"{name}-{build.version}-{architecture}.tar"
        _run(*image.PODMAN, "save", "--output", archive, f"localhost/{name}")
    [other] = set(_ARCHITECTURES.values()) - {architecture}
    build.summary.append(f"skipped the images for {other}: they need such a machine")
    if not base:
        build.summary.append("the base image was made on this machine; for a release, use --base")


PARTS = {"python": build_python, "chart": build_chart, "images": build_images}


def run_part(part: str, version: str, options: argparse.Namespace) -> tuple[bool, list[str]]:
    """Build and test a part. Return whether the result is acceptable, and its summary."""
    say(f"building and testing: {part}")
    target = DIST / part
    try:
        if target.exists():
            shutil.rmtree(target)
        DIST.mkdir(exist_ok=True)
    except OSError as error:
        return False, [f"FAILED: cannot replace {target}: {error}"]
    with tempfile.TemporaryDirectory(prefix="sos-release-") as scratch:
        build = Build(version, options, Path(scratch), Path(scratch) / part)
        build.output.mkdir()
        try:
            PARTS[part](build)
        except Skipped as reason:
            return not options.strict, [f"skipped: {reason}"]
        except (Failed, NotInstalled) as error:
            return False, [*build.summary, f"FAILED: {error}"]
        shutil.move(build.output, target)
    return True, [*build.summary, *(f"built {file}" for file in sorted(target.iterdir()))]


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("parts", nargs="*", metavar="PART", default=list(PARTS))
    parser.add_argument("--tag", help="fail unless all versions agree with this tag, as in v1.2.3")
    parser.add_argument("--strict", action="store_true", help="fail if a part lacks its tools")
    parser.add_argument("--image-repository", metavar="NAME", help="the chart's default image")
    parser.add_argument("--repository-url", metavar="URL", help="where the page on PyPI links to")
    parser.add_argument("--base", metavar="IMAGE", help="pull this base for the images")
    options = parser.parse_args()
    for part in options.parts:
        if part not in PARTS:
            parser.error(f"unknown part {part!r}; choose from {', '.join(PARTS)}")
    if options.base and "images" not in options.parts:
        parser.error("--base needs the part `images`")
    if options.repository_url is not None:
        if "python" not in options.parts:
            parser.error("--repository-url needs the part `python`")
        if not re.fullmatch(r"https://[\w.:-]+/[\w.-]+/[\w.-]+(?<!\.git)", options.repository_url):
            parser.error("--repository-url takes a page on GitHub, as https://HOST/OWNER/NAME")
    if options.image_repository is not None:
        if "chart" not in options.parts:
            parser.error("--image-repository needs the part `chart`")
        if not re.fullmatch(r"([a-z0-9.-]+:\d+/)?[a-z0-9._/-]+", options.image_repository):
            parser.error("--image-repository takes an image's name in lower case, without a tag")
    return options


def main() -> int:
    options = _parse_arguments()
    if sys.platform != "linux":
        fail("building a release needs Linux")
    version = agreed_version(ROOT, options.tag)
    run_inside("dev")
    results = {part: run_part(part, version, options) for part in PARTS if part in options.parts}
    say(f"\nSOS {version}; nothing was published")
    for part in PARTS:
        for line in results[part][1] if part in results else ["skipped: not requested"]:
            say(f"{part:7} {line}")
    return 0 if all(is_acceptable for is_acceptable, _ in results.values()) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        say("stopped; the release is incomplete")
        sys.exit(130)
