"""What a start does not import, and that hiding a package ends with the imports."""

from __future__ import annotations

import gc
import subprocess
import sys

import pytest

from dualmode.runtime.garbage_collection import quick_imports


def test_a_member_starts_without_what_it_seldom_needs() -> None:
    program = (
        "import sys; from dualmode.runtime.garbage_collection import quick_imports\n"
        "with quick_imports('rich'):\n"
        "    from dualmode import lifecycle; from dualmode.runtime import log; import dualmode.member.start\n"
        "print(*sorted(sys.modules))"
    )
    answer = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=60)
    loaded = set(answer.stdout.split())
    assert "dualmode.member.start" in loaded
    assert loaded.isdisjoint({"rich", "httpx", "h11", "h2", "wsproto", "prometheus_client", "bcrypt", "jwt", "yaml"})


def test_a_hidden_package_is_there_again_afterwards() -> None:
    with quick_imports("colorsys_of_nobody"):
        assert sys.modules["colorsys_of_nobody"] is None  # type: ignore[comparison-overlap]
        assert not gc.isenabled()
        with pytest.raises(ModuleNotFoundError):
            import colorsys_of_nobody  # type: ignore[import-not-found]  # noqa: F401
    assert "colorsys_of_nobody" not in sys.modules
    assert gc.isenabled()


def test_the_collector_does_not_look_at_what_was_imported() -> None:
    gc.unfreeze()  # a server that was tested before in this process has frozen what there was
    with quick_imports():
        kept: list[list[int]] = [[] for _ in range(10 * gc.get_threshold()[0])]
    young = set(map(id, gc.get_objects(generation=0)))
    assert not young.intersection(map(id, kept))
    assert gc.get_freeze_count() == 0
