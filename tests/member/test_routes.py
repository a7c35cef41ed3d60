"""A member's options and state reach the routes of its client listener."""

import json
from contextlib import asynccontextmanager

import httpx

from dualmode import errors, limits
from tests.system.options.security import enable_authentication
from tests.system.options.servers import free_url, member_client


@asynccontextmanager
async def clients(directory, *flags):
    """Run a member, and yield a gRPC client and an HTTP client of it."""
    url = free_url()
    async with (
        member_client(directory, *flags, url=url) as etcd,
        httpx.AsyncClient(base_url=url, trust_env=False, verify=False, timeout=60) as http,
    ):
        yield etcd, http


async def test_raised_limits_admit_larger_requests(tmp_path):
    operations = [{"request_range": {"key": "YQ=="}}] * 13_000
    async with clients(tmp_path, "--max-request-bytes=3000000", "--max-txn-ops=13000") as (etcd, http):
        await etcd.put(b"a", bytes(limits.MAX_REQUEST_BYTES + limits.GRPC_OVERHEAD_BYTES + 1))
        assert (await http.post("/v3/kv/txn", json={"failure": operations})).json().get("succeeded")


async def test_a_large_request_without_a_user_is_refused_before_it_is_parsed(tmp_path):
    async with clients(tmp_path) as (etcd, http):
        await enable_authentication(etcd)
        response = await http.post("/v3/kv/put", content="not JSON" * 1000)
        assert response.json()["message"] == errors.USER_EMPTY.message


async def test_a_failed_readiness_check_ends_with_the_findings(tmp_path):
    async with clients(tmp_path) as (etcd, http):
        member_id = (await etcd.put(b"a", b"")).header.member_id
        alarm = {"action": "ACTIVATE", "memberID": str(member_id), "alarm": "CORRUPT"}
        (await http.post("/v3/maintenance/alarm", json=alarm)).raise_for_status()
        response = await http.get("/readyz")
        assert response.status_code == 503
        assert "`dualmode ctl alarm disarm`" in response.text


async def test_the_status_page_lists_the_watches_of_clients(tmp_path):
    async with clients(tmp_path) as (_, http):
        async with http.stream("POST", "/v3/watch", json={"create_request": {"key": "YQ=="}}) as stream:
            lines = stream.aiter_lines()
            assert json.loads(await anext(lines))["result"]["created"]
            (member,) = (await http.get("/status/watches")).json()["members"]
        assert [watch["key"] for watch in member["watches"]] == ["YQ=="]
