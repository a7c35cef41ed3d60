"""The stand-in for the fixtures' member when tests run against an existing etcd."""

from __future__ import annotations

import warnings
from typing import Any, NoReturn

import pytest

from dualmode import AsyncClient, Client, EtcdError
from dualmode.client.core.endpoints import endpoint_url
from dualmode.testing.reset import empty
from dualmode.urls import parse_address


class ExternalMember:
    """An etcd that the fixtures did not start. A test that tries to stop or kill it is skipped."""

    def __init__(self, endpoints: str) -> None:
        """Abort the run if the cluster has keys, because it may be in real use."""
        self.url = endpoints
        first = parse_address(endpoint_url(endpoints.partition(",")[0].strip(), ()))
        self.host, self.port = first.host, first.port
        with self.client() as client:
            if found := client.count(""):
                pytest.exit(
                    f"{endpoints} has {found} keys, which the fixtures would delete; use an empty etcd, or delete the "
                    "keys if a run that was killed has left them",
                    4,
                )

    def empty(self) -> None:
        """Delete everything that the previous test left."""
        with self.client() as client:
            empty(client)

    def leave(self) -> None:
        """Empty the cluster for the next run. A failure is only a warning, because the tests' results still hold."""
        try:
            self.empty()
        except EtcdError as error:
            warnings.warn(f"could not empty {self.url}, so the next run may refuse it: {error}", stacklevel=1)

    def client(self, **options: Any) -> Client:
        """Return a `Client` of the cluster."""
        return Client(self.url, **options)

    def async_client(self, **options: Any) -> AsyncClient:
        """Return an `AsyncClient` of the cluster."""
        return AsyncClient(self.url, **options)

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        pytest.skip(f"etcd_member.{name} is not available when the tests use an existing etcd")
