"""Print the options and the revoked serial numbers of a machine as JSON, given the installed and the new options file.

The installed program's Python runs this, because the standard library reads neither YAML nor revocation lists.
"""

import json
import re
import sys
from pathlib import Path
from typing import Any

import yaml
from cryptography import x509

_SECTIONS = ("client-transport-security", "peer-transport-security")


def _options(content: bytes) -> dict[str, Any]:
    found = dict(yaml.load(content, yaml.BaseLoader) or {})  # noqa: S506 - every value stays text
    return {name.lower(): value for name, value in found.items()}


def _serials(file: Path) -> list[int]:
    content = file.read_bytes()
    blocks = re.findall(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", content, re.DOTALL)
    lists = [x509.load_pem_x509_crl(block) for block in blocks] or [x509.load_der_x509_crl(content)]
    return [entry.serial_number for one in lists for entry in one]


def _with_new_tls_files(installed: bytes, wanted: bytes) -> str:
    """Return the installed options with the TLS files of the wanted ones, which have the newest revocations."""
    root, wanted_root = map(yaml.compose, (installed, wanted))
    if root is None or wanted_root is None:
        return ""
    new = {key.value: node for key, node in wanted_root.value}
    for key, node in root.value:
        if key.value.lower() in new.keys() & _SECTIONS and isinstance(node, yaml.MappingNode):
            node.value = [pair for pair in node.value if not pair[0].value.lower().endswith("-file")]
            node.value += [pair for pair in new[key.value.lower()].value if pair[0].value.endswith("-file")]
    return str(yaml.serialize(root))


def main() -> None:
    """Print the result."""
    contents = [file.read_bytes() if file.exists() else b"" for file in map(Path, sys.argv[1:])]
    installed, wanted = map(_options, contents)
    files = [(installed.get(section) or {}).get("crl-file") for section in _SECTIONS]
    revoked = [serial for file in files if file and Path(file).exists() for serial in _serials(Path(file))]
    fallback = _with_new_tls_files(*contents)
    print(json.dumps({"installed": installed, "wanted": wanted, "revoked": revoked, "fallback": fallback}))


if __name__ == "__main__":
    main()
