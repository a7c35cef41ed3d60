"""A client of an API that is not served shows in the diagnosis."""

import httpx

from dualmode.runtime import conditions
from tests.system.memory.site import running_site


async def test_a_v2_client_is_reported(tmp_path, monkeypatch):
    reports = []
    monkeypatch.setattr(conditions, "recur", lambda problem, evidence, *_, **__: reports.append((problem, evidence)))
    async with running_site(tmp_path) as site, httpx.AsyncClient(trust_env=False) as http:
        for path in ("/favicon.ico", "/v2/keys/a"):
            response = await http.put(f"http://{site['member'].address}{path}", content=b"value=1")
            assert (response.status_code, response.text) == (404, "404 page not found\n")
    [(problem, evidence)] = reports
    assert problem == "requests-rejected"
    assert "127.0.0.1" in evidence
    assert "the v2 API" in evidence
