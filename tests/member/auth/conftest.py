"""The `bench` fixture of the applier's tests: an applier on a real store."""

from tests.member.state.conftest import bench  # noqa: F401
