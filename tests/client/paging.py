"""Changes to a cluster while a client reads it in pages."""

from dualmode.client.core.cluster import Cluster


def between_pages(monkeypatch, change):
    """Call `change` whenever a client has received a page that is not the last."""
    original = Cluster.call

    async def call(*arguments, **options):
        response = await original(*arguments, **options)
        if getattr(response, "more", False):
            change()
        return response

    monkeypatch.setattr(Cluster, "call", call)
