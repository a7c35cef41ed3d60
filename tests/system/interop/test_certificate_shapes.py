"""The table of client certificate shapes, run against etcd and dualmode."""

from pathlib import Path

import pytest

from tests.edge.tls.shapes import shapes
from tests.harness.processes import is_http_ok
from tests.harness.servers import make_certificates, start_dualmode, start_etcd

pytestmark = [pytest.mark.interop, pytest.mark.slow]


@pytest.mark.parametrize("program", ["etcd", "dualmode"])
def test_dualmode_accepts_the_same_client_certificates_as_etcd_except_for_known_differences(
    program: str, tmp_path: Path
) -> None:
    """A shape is a kind of client certificate chain. `is_valid` says whether etcd accepts it.

    `difference` is set for the shapes that only OpenSSL, and therefore dualmode, rejects.
    """
    tls = make_certificates(tmp_path / "certs")
    with tls.authority.open("ab") as bundle:
        bundle.writelines(ca.pem for shape in shapes().values() for ca in shape.trusted)
    with (start_etcd if program == "etcd" else start_dualmode)(tmp_path, tls) as server:
        accepted = {
            name
            for name, shape in shapes().items()
            if is_http_ok("127.0.0.1", server.port, "/version", shape.client_context(tmp_path / "client"))
        }
    assert accepted == {
        name for name, shape in shapes().items() if shape.is_valid and (program == "etcd" or not shape.difference)
    }
