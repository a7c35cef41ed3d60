"""Print the options and the revoked serial numbers of a machine as JSON, given the installed and the new member.yml.

The installed program's Python runs this, because the standard library reads neither YAML nor revocation lists.
"""

import json
import re
import sys
from pathlib import Path
from typing import Any

import yaml
from cryptography import x509


def _options(file: str) -> dict[str, Any]:
    content = Path(file).read_bytes() if Path(file).exists() else b""
    return dict(yaml.load(content, yaml.BaseLoader) or {})  # noqa: S506 - every value stays text


def _serials(file: Path) -> list[int]:
    content = file.read_bytes()
    blocks = re.findall(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", content, re.DOTALL)
    lists = [x509.load_pem_x509_crl(block) for block in blocks] or [x509.load_der_x509_crl(content)]
    return [entry.serial_number for one in lists for entry in one]


def main() -> None:
    """Print the result."""
    installed, wanted = map(_options, sys.argv[1:])
    files = [(installed.get(f"{port}-transport-security") or {}).get("crl-file") for port in ("client", "peer")]
    revoked = [serial for file in files if file and Path(file).exists() for serial in _serials(Path(file))]
    print(json.dumps({"installed": installed, "wanted": wanted, "revoked": revoked}))


if __name__ == "__main__":
    main()
