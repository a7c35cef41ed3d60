"""A link shortener on Flask. If ETCDCTL_ENDPOINTS is not set, it starts its own member for development.

gunicorn --preload --workers 2 --max-requests 1000 links:app
"""

import os

from flask import Flask, redirect, request
from werkzeug.wrappers import Response

import dualmode

# Created once, before gunicorn forks. All workers use the same member and inherit the client.
member = None if "ETCDCTL_ENDPOINTS" in os.environ else dualmode.Member().start()
etcd = member.client() if member else dualmode.Client.from_env()
app = Flask(__name__)


@app.put("/<name>")
def create(name: str) -> tuple[str, int]:
    if etcd.put_if_missing(f"links/{name}", request.get_data()):
        return "created\n", 201
    return "taken\n", 409


@app.get("/<name>")
def follow(name: str) -> Response | tuple[str, int]:
    link = etcd.get(f"links/{name}")
    if link is None:
        return "no such link\n", 404
    etcd.put(f"visits/{name}/{os.getpid()}", "")
    return redirect(link.text)


@app.get("/<name>/workers")
def workers(name: str) -> list[str]:
    """Return the IDs of the worker processes that have served this link."""
    return [one.name.rpartition("/")[2] for one in etcd.scan(f"visits/{name}/", keys_only=True)]
