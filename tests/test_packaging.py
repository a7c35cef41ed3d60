"""The metadata that a package index shows, and the settings of a portable wheel."""

from __future__ import annotations

import re
import sys
import tomllib
from pathlib import Path

import pytest

pytest.importorskip("hatchling")
ROOT = Path(__file__).parents[1]
sys.path.insert(0, str(ROOT))

from hatchling.builders.wheel import WheelBuilder  # noqa: E402

from hatch_build import MACHINES, CompiledHotPath, Portable  # noqa: E402
from hatch_readme import absolute  # noqa: E402
from tools import lowest_versions, release  # noqa: E402


def test_readme_links_and_images_use_absolute_urls() -> None:
    """`absolute` rewrites the README's relative links for a package index, given a repository URL and a tag."""
    text = absolute((ROOT / "README.md").read_text(encoding="utf-8"), "https://example.org/it", "v1.0")
    targets = re.findall(r"\]\(([^)]+)\)", text)
    assert [target for target in targets if not re.match(r"https?://|#", target)] == []
    assert "https://example.org/it/blob/v1.0/docs/python.md" in targets
    assert "](https://example.org/it/raw/v1.0/docs/status-page.png)" in text


@pytest.mark.parametrize("machine", MACHINES)
def test_a_portable_wheel_targets_manylinux(machine: str) -> None:
    """The cross-compiling toolchain targets glibc 2.17, and its wheel tag and module suffix name the architecture."""
    toolchain = Portable(machine)
    python = f"cp{sys.version_info.major}{sys.version_info.minor}"
    assert toolchain.tag == f"{python}-{python}-manylinux_2_17_{machine}.manylinux2014_{machine}"
    assert toolchain.suffix.endswith(f"-{machine}-linux-gnu.so")
    assert f"{machine}-linux-gnu.2.17" in toolchain.compiler
    assert release.MACHINES == MACHINES


def test_a_compiled_build_requires_the_optional_dependencies_at_their_locked_versions(monkeypatch) -> None:
    """mypyc reads their types, and pip's isolated environment has only what the hook requests."""
    monkeypatch.setenv("DUALMODE_COMPILED", "1")
    builder = WheelBuilder(str(ROOT))
    requirements = CompiledHotPath(str(ROOT), {}, builder.config, builder.metadata, "", "wheel").dependencies()
    assert {"mypy", "trio", "obstore", "pyrage"} <= {re.match(r"[\w-]+", text)[0] for text in requirements}
    assert [text for text in requirements if "==" not in text] == []


def test_the_supported_versions_of_python_are_those_that_the_package_declares() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert project["requires-python"] == f">=3.{release.SUPPORTED.start}"
    assert re.findall(r"Python :: 3\.(\d+)", " ".join(project["classifiers"])) == list(map(str, release.SUPPORTED))


@pytest.mark.parametrize(
    ("platform", "has_wheel"),
    [
        ("cpython 3.11 linux x86_64", True),
        ("cpython 3.14 linux aarch64", True),
        ("cpython 3.14 darwin arm64", True),
        ("cpython 3.14 win32 AMD64", True),
        ("pypy 3.11 linux x86_64", True),
        ("pypy 3.12 linux x86_64", False),
        ("cpython 3.15 linux x86_64", False),
        ("cpython 3.15 darwin arm64", False),
        ("cpython 3.14 linux armv7l", False),
        ("cpython 3.14 win32 ARM64", False),
        ("cpython 3.14 freebsd14 amd64", False),
    ],
)
def test_rocksdict_is_required_where_it_has_a_wheel(platform: str, has_wheel: bool) -> None:
    [marker] = [one.marker for one in lowest_versions.declared() if one.name == "rocksdict"]
    names = ("implementation_name", "python_version", "sys_platform", "platform_machine")
    assert marker.evaluate(dict(zip(names, platform.split(), strict=True))) == has_wheel
