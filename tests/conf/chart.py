"""Rendering of the Helm chart."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

CHART = Path(__file__).parents[2] / "conf" / "helm"
RELEASE, NAMESPACE = "etcd", "db"
MINIMAL_VALUES = {"image": "dualmode:test", "tls": {"secretName": "etcd-tls"}}

Manifest = dict[str, Any]


class RenderError(Exception):
    """Helm refused the values."""


def needs(*programs: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test unless `programs` are on the PATH."""
    missing = [program for program in programs if shutil.which(program) is None]
    return pytest.mark.skipif(bool(missing), reason=f"needs {', '.join(missing)} on the PATH; conda-forge has them")


def render(namespace: str = NAMESPACE, chart: Path = CHART, /, **values: Any) -> dict[tuple[str, str], Manifest]:
    """Return the chart's manifests by kind and name. `values` override the minimal ones."""
    command = ["helm", "template", RELEASE, str(chart), "--namespace", namespace, "--values", "-"]
    result = subprocess.run(command, input=json.dumps(MINIMAL_VALUES | values), capture_output=True, text=True)
    if result.returncode:
        raise RenderError(result.stderr)
    return {
        (manifest["kind"], manifest["metadata"]["name"]): manifest
        for manifest in yaml.safe_load_all(result.stdout)
        if manifest
    }
