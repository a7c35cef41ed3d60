"""The lowest versions that CI installs are those that the packages declare."""

import pytest
from packaging.requirements import Requirement

from tools.lowest_versions import ROOT, constraints, declared, lowest


@pytest.mark.parametrize(
    ("text", "pinned"),
    [("a>=1.2", "a==1.2"), ("a<5,>=4.1", "a==4.1"), ('a>=1; os_name == "nt"', 'a==1; os_name == "nt"')],
)
def test_a_requirement_is_pinned_to_its_lower_bound(text: str, pinned: str) -> None:
    assert lowest(Requirement(text)) == pinned


def test_a_requirement_without_a_lower_bound_is_refused() -> None:
    with pytest.raises(ValueError, match="no lower bound"):
        lowest(Requirement("a<5"))


def test_only_undeclared_packages_keep_their_locked_versions() -> None:
    """Direct dependencies are tested at their lowest versions, so only indirect ones, such as attrs, stay pinned."""
    locked = {line.partition("==")[0] for line in constraints()}
    assert "attrs" in locked
    assert locked.isdisjoint({"protobuf", "prometheus_client", "pyrage", "pytest"})


def test_the_client_package_declares_the_same_version_bounds_as_the_main_package() -> None:
    assert set(declared(ROOT / "packages" / "client" / "pyproject.toml")) <= set(declared())


@pytest.mark.parametrize(("name", "version"), [("cryptography", "49.0.0"), ("bcrypt", "5.1.0")])
@pytest.mark.parametrize(("machine", "is_allowed"), [("x86_64", False), ("arm64", True)])
def test_only_intel_macs_avoid_the_releases_without_wheels_for_them(name, version, machine, is_allowed) -> None:
    mac = {"sys_platform": "darwin", "platform_machine": machine}
    applying = [one for one in declared() if one.name == name and (not one.marker or one.marker.evaluate(mac))]
    assert all(version in one.specifier for one in applying) == is_allowed
