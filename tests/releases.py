"""The released commits. Adding one here adds it to every test of compatibility."""

#: Oldest first.
RELEASES = (
    *("98760eb", "3a877e5", "ac9d0b2", "b7e8cec", "08eb9d1", "6fdc78d4", "d5191ac3", "7db2a359", "756dc506"),
    "e4bd940e",  # 0.7.0
    "9d966fe2",  # 0.8.0
    "394f0593",  # 0.9.0
)


def since(commit: str) -> list[str]:
    """Return the release `commit` and all later ones."""
    return list(RELEASES[RELEASES.index(commit) :])


def on_both_engines() -> list[str]:
    """Return the names under which the releases that have both engines are archived in `tests/system/formats`."""
    return [commit + suffix for commit in since("e4bd940e") for suffix in ("", "-sqlite")]
