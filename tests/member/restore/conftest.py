"""The fixture for tests of `dualmode restore` against a single member."""

import pytest

import dualmode
from tests.harness.grpc_client import Client
from tests.member.restore.sites import BAD, GOOD, Site


@pytest.fixture
def site(tmp_path, request):
    with dualmode.Member(data_dir=tmp_path / "data", bcrypt_cost=4, **getattr(request, "param", {})) as member:
        site = Site(member, Client(f"{member.host}:{member.port}"), tmp_path)
        if not getattr(request, "param", {}).get("await_restore"):
            site.put(GOOD)
            site.run("snapshot", "save", site.file)
            site.put(BAD)
        yield site
        site.client.close()
