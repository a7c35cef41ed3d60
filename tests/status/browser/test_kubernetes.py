"""The status page shows the objects that a real kube-apiserver has stored as they were submitted."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import yaml

from tests.harness.kube_apiserver import api_server
from tests.harness.servers import make_certificates, start_dualmode
from tests.status.browser.screen import Screen, needs_browser

pytestmark = [
    needs_browser,
    pytest.mark.interop,
    pytest.mark.skipif(not shutil.which("kube-apiserver"), reason="needs kube-apiserver, which conda-forge has"),
]

_CONTAINER = {
    "name": "web",
    "image": "nginx:1.27",
    "args": ["--prefix", "", "--x", "0x10", "a\nb", "\n\x09  indented", "a\n\n"],
    "env": [{"name": "A", "value": "true"}],
    "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
}
_POD = {"containers": [_CONTAINER], "volumes": [{"name": "scratch", "emptyDir": {}}]}
_LABELS = {"app": "web", "empty": ""}
#: The API group, the resource and the fields of each object.
_OBJECTS: list[tuple[str, str, dict[str, object]]] = [
    ("api/v1", "serviceaccounts", {}),
    ("api/v1", "pods", {"spec": _POD | {"serviceAccountName": "x", "automountServiceAccountToken": False}}),
    ("api/v1", "configmaps", {"data": {"none": "", "file": "a=1\nb=2\n", "number": "1"}}),
    (
        "apis/apps/v1",
        "deployments",
        {"spec": {"selector": {"matchLabels": _LABELS}, "template": {"metadata": {"labels": _LABELS}, "spec": _POD}}},
    ),
    (
        "apis/rbac.authorization.k8s.io/v1",
        "roles",
        {"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["*"]}]},
    ),
]


def restricted(shown: object, expected: object) -> object:
    """Return `shown` without the fields that `expected` lacks, since the page also shows defaults."""
    if isinstance(shown, dict) and isinstance(expected, dict):
        return {name: restricted(value, expected[name]) for name, value in shown.items() if name in expected}
    if isinstance(shown, list) and isinstance(expected, list) and len(shown) == len(expected):
        return list(map(restricted, shown, expected))
    return shown


def test_objects_are_shown_as_they_were_submitted(browser: Screen, tmp_path: Path) -> None:
    tls = make_certificates(tmp_path / "tls")
    with start_dualmode(tmp_path) as member, api_server("kube-apiserver", [member.url], tls, tmp_path) as api:

        def create_and_show(group: str, resource: str, fields: dict[str, object]) -> str:
            path = f"/{group}/namespaces/kube-public/{resource}"
            api.post(path, json={"metadata": {"name": "x"}} | fields).raise_for_status()
            browser.open(f"{member.url}/#key=/registry/{resource}/kube-public/x")
            browser.wait_for_text("#value pre", "kind:")
            return f"{browser.element('#value pre').get_property('textContent')}\n"

        for group, resource, fields in _OBJECTS:
            assert restricted(yaml.safe_load(create_and_show(group, resource, fields)), fields) == fields
        secret = create_and_show("api/v1", "secrets", {"data": {"blob": "CAEQAg==", "text": "aGk="}})
        assert "\ndata:\n  blob: 0x08011002\n  text: hi\n" in secret
