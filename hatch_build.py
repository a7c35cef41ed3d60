"""The build hook that adds the manual to a wheel, and compiles the hot path when `DUALMODE_COMPILED` is set.

`DUALMODE_COMPILED=1` builds for this machine with the compiler that built Python, and with `CFLAGS`. `x86_64` and
`aarch64` cross-compile a wheel for any Linux on that architecture, using zig's compiler and the symbols of glibc 2.17.
`profiled` builds for this machine with GCC twice: the second time with link-time optimisation, and guided by a profile
of `hatch_training.py`, which needs loopback ports.

mypyc generates one C file for each module listed in `pyproject.toml`. These are combined into a few translation units,
compiled in parallel and linked into one library. Each module also gets a small shim through which Python imports it.
Nothing is written to the source tree.
"""

from __future__ import annotations

import os
import runpy
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

OPTIMISATION = "2"
#: The library's functions are called only from within it, and Python's need no lazy binding.
FLAGS = ("-fPIC", "-fvisibility=hidden", "-fno-plt", "-w")
UNITS_FOR_EACH_CORE = 4
#: The oldest glibc that a portable wheel supports, and the corresponding platform tag.
GLIBC = "2.17"
PLATFORM = "manylinux_2_17_{machine}.manylinux2014_{machine}"
MACHINES = ("x86_64", "aarch64")
PROFILED = "profiled"
#: Several threads update the counters, so a profile can be slightly inconsistent.
PROFILE_USE_FLAGS = ("-fprofile-use", "-fprofile-correction", "-flto=auto")
TOOLS = ("mypy[mypyc]", "setuptools", "types-protobuf", "types-psutil", "types-PyYAML")


class CompiledHotPath(BuildHookInterface):
    """The hatchling hook that adds the compiled modules to a wheel."""

    @property
    def wanted(self) -> str:
        """The value of `DUALMODE_COMPILED` if this build is to be compiled, otherwise an empty string."""
        asked = os.environ.get("DUALMODE_COMPILED", "")
        return asked if self.target_name == "wheel" and asked != "0" else ""

    def dependencies(self) -> list[str]:
        """Return the build requirements.

        mypyc checks types, so it needs everything that dualmode can import, and a new release of any of those packages
        could fail the build. The build therefore uses the locked versions. The installed dependencies are unaffected.
        """
        if not self.wanted:
            return []
        project = self.metadata.core
        extras = project.optional_dependencies
        optional = [one for extra in extras if extra not in ("test", "dev") for one in extras[extra]]
        zig = ["ziglang>=0.13"] if self.wanted in MACHINES else []
        return [*locked(Path(self.root), [*TOOLS, *project.dependencies, *optional]), *zig]

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Add the manual and any compiled modules to the wheel. An editable one uses the checkout's files."""
        if version == "editable":
            return
        manual = runpy.run_path(f"{self.root}/dualmode/commands/manual_files.py")
        for name in manual["manual_files"](Path(self.root)):
            if not name.startswith("dualmode/"):  # The wheel has those already.
                build_data["force_include"][f"{self.root}/{name}"] = f"dualmode/{manual['INSTALLED_DIRECTORY']}/{name}"
        if not self.wanted:
            return
        toolchain = Portable(self.wanted) if self.wanted in MACHINES else Toolchain()
        self._work = tempfile.TemporaryDirectory()
        sources = modules(Path(self.root), self.config)
        libraries = build(Path(self.root), sources, Path(self._work.name).resolve(), toolchain, self.wanted == PROFILED)
        build_data["force_include"].update({str(path): name for path, name in libraries})
        build_data["pure_python"] = False
        if toolchain.tag:
            build_data["tag"] = toolchain.tag
        else:
            build_data["infer_tag"] = True


class Toolchain:
    """The compiler that built Python, targeting this machine."""

    tag = ""

    def __init__(self) -> None:
        self.suffix = str(sysconfig.get_config_var("EXT_SUFFIX"))
        self.compiler = str(sysconfig.get_config_var("CC")).split()
        self.linker = str(sysconfig.get_config_var("LDSHARED")).split()
        self.user_flags = shlex.split(os.environ.get("CFLAGS", ""))


class Portable(Toolchain):
    """zig's compiler, targeting any Linux on one architecture. Python's headers are the same on all 64-bit targets."""

    def __init__(self, machine: str) -> None:
        self.suffix = f".cpython-{sys.version_info.major}{sys.version_info.minor}-{machine}-linux-gnu.so"
        zig = [sys.executable, "-m", "ziglang", "cc", "-target", f"{machine}-linux-gnu.{GLIBC}"]
        self.compiler = [*zig, "-fno-sanitize=undefined"]
        self.linker = [*zig, "-shared", "-s"]
        self.user_flags = []  # CFLAGS describe this machine.
        python = f"cp{sys.version_info.major}{sys.version_info.minor}"
        self.tag = f"{python}-{python}-{PLATFORM.format(machine=machine)}"


def locked(root: Path, requirements: Iterable[str]) -> list[str]:
    """Return `requirements`, each restricted to its version in requirements/locked.txt if that is allowed here."""
    lines = (root / "requirements" / "locked.txt").read_text(encoding="utf-8").splitlines()
    pins = [Requirement(line) for line in lines if line and not line.startswith("#")]
    versions = {canonicalize_name(pin.name): pin.specifier for pin in pins}
    parsed = [Requirement(text) for text in requirements]
    applying = [one for one in parsed if one.marker is None or one.marker.evaluate()]
    for requirement in parsed:
        name = canonicalize_name(requirement.name)
        [pin] = versions[name]
        # A platform can exclude the locked version, as Intel Macs do for lack of wheels.
        if all(pin.version in one.specifier for one in applying if canonicalize_name(one.name) == name):
            requirement.specifier &= versions[name]
    return [str(requirement) for requirement in parsed]


def modules(root: Path, config: dict[str, Any]) -> list[str]:
    """Return the source files that the hook's configuration selects."""
    found = sorted({path for pattern in config["include"] for path in root.glob(pattern)})
    excluded = {root / name for name in config["exclude"]}
    return [str(path.relative_to(root)) for path in found if path not in excluded]


def build(
    root: Path, sources: list[str], work: Path, toolchain: Toolchain, is_profiled: bool = False
) -> list[tuple[Path, str]]:
    """Compile `sources` and return each resulting file with its path in the wheel."""
    library, *shims = translate(root, sources, work)
    options = [*library.extra_compile_args, *(f"-I{path}" for path in library.include_dirs)]
    jobs = os.cpu_count() or 1
    units = together(library.sources, jobs * UNITS_FOR_EACH_CORE, work)
    with ThreadPoolExecutor(jobs) as pool:

        def make_library(*flags: str) -> tuple[Path, str]:
            objects = list(pool.map(lambda unit: compile_unit(unit, [*options, *flags], toolchain), units))
            name = f"{library.name}{toolchain.suffix}"
            link(objects, work / name, toolchain, flags)
            return work / name, name

        def make_shim(shim: Any) -> tuple[Path, str]:
            unit = Path(shim.sources[0])
            path = unit.with_suffix(".so")
            link([compile_unit(unit, ["-O0"], toolchain)], path, toolchain)
            return path, shim.name.replace(".", "/") + toolchain.suffix

        made = list(pool.map(make_shim, shims))
        if is_profiled:
            record_profile(root, [make_library("-fprofile-generate"), *made], work)
        return [make_library(*PROFILE_USE_FLAGS if is_profiled else ()), *made]


def record_profile(root: Path, libraries: list[tuple[Path, str]], work: Path) -> None:
    """Run the training load on the instrumented `libraries`. Raises `RuntimeError` if that leaves no profile."""
    tree = work / "training"
    shutil.copytree(root / "dualmode", tree / "dualmode")
    for path, name in libraries:
        shutil.copy(path, tree / name)
    # The members must not take their options from the builder's environment.
    variables = {name: text for name, text in os.environ.items() if not name.startswith(("ETCD_", "DUALMODE_"))}
    variables["PYTHONPATH"] = os.pathsep.join(filter(None, [str(tree), variables.get("PYTHONPATH")]))
    run([sys.executable, "-P", str(root / "hatch_training.py")], variables)
    if not any(work.glob("*.gcda")):
        raise RuntimeError(f"DUALMODE_COMPILED={PROFILED} has recorded no profile; use GCC, or DUALMODE_COMPILED=1")


def translate(root: Path, sources: list[str], work: Path) -> list[Any]:
    """Translate `sources` to C and return setuptools extensions: the shared library first, then the shims."""
    import gc

    import setuptools  # noqa: F401  # mypyc checks that it has been imported.
    from mypyc.build import mypycify

    gc.set_threshold(200_000, 30, 30)
    before = Path.cwd()
    os.chdir(root)
    try:
        return mypycify(sources, opt_level=OPTIMISATION, debug_level="0", multi_file=True, target_dir=str(work))  # type: ignore[return-value]
    finally:
        os.chdir(before)


def together(sources: Iterable[str], count: int, work: Path) -> list[Path]:
    """Combine C files into `count` units of similar size, so that the long shared headers are parsed less often."""
    units: list[list[str]] = [[] for _ in range(count)]
    sizes = [0] * count
    for source in sorted(sources, key=os.path.getsize, reverse=True):
        smallest = sizes.index(min(sizes))
        units[smallest].append(source)
        sizes[smallest] += os.path.getsize(source)
    made = []
    for number, unit in enumerate(units):
        path = work / f"unit_{number}.c"
        path.write_text("".join(f'#include "{source}"\n' for source in unit))
        made.append(path)
    return made


def compile_unit(unit: Path, options: list[str], toolchain: Toolchain) -> Path:
    """Compile one C file and return the object file."""
    made = unit.with_suffix(".o")
    include = sysconfig.get_path("include")
    flags = ["-DNDEBUG", "-fwrapv", *options, *FLAGS, *toolchain.user_flags]
    run([*toolchain.compiler, *flags, f"-I{include}", "-c", str(unit), "-o", str(made)])
    return made


def link(objects: list[Path], into: Path, toolchain: Toolchain, flags: Iterable[str] = ()) -> None:
    """Link object files into an extension module."""
    run([*toolchain.linker, *flags, *map(str, objects), "-o", str(into)])


def run(command: list[str], variables: dict[str, str] | None = None) -> None:
    """Run a command of the build. Raises `RuntimeError` with its output if it fails."""
    # The command is a compiler, or the training load.
    done = subprocess.run(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)  # noqa: S603
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}\n{done.stdout[-4000:]}")
