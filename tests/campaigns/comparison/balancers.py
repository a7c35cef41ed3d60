"""HAProxy and nginx as HTTP/2 load balancers. Each has one port for gRPC and one for JSON, and re-encrypts TLS."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from tests.harness.servers import Certificates


def haproxy(directory: Path, ports: Sequence[int], targets: Sequence[str], tls: Certificates | None) -> list[str]:
    """Write HAProxy's configuration, and return its command line."""
    lines = ["global", "maxconn 4000", "nbthread 1", "tune.h2.max-concurrent-streams 2000", "defaults", "mode http"]
    lines += ["option forwardfor"]
    lines += ["option redispatch 1", "timeout connect 30s", "timeout client 1h", "timeout server 1h"]
    for port, protocol in zip(ports, ("h2", "http/1.1"), strict=True):
        front = back = "proto h2" if protocol == "h2" else ""
        if tls:
            server, client = directory / "haproxy-server.pem", directory / "haproxy-client.pem"
            server.write_bytes(tls.server_certificate.read_bytes() + tls.server_key.read_bytes())
            client.write_bytes(tls.client_certificate.read_bytes() + tls.client_key.read_bytes())
            front = f"ssl crt {server} alpn h2,http/1.1"
            back = f"ssl crt {client} ca-file {tls.authority} alpn {protocol}"
        lines += [f"listen port{port}", f"bind 127.0.0.1:{port} {front}"]
        lines += [f"server m{number} {target} {back}" for number, target in enumerate(targets)]
    path = directory / "haproxy.cfg"
    path.write_text("\n".join(lines) + "\n")
    return ["haproxy", "-db", "-f", str(path)]


def nginx(directory: Path, ports: Sequence[int], targets: Sequence[str], tls: Certificates | None) -> list[str]:
    """Write nginx's configuration, and return its command line."""
    lines = [f"daemon off; master_process off; user root; pid {directory}/nginx.pid;"]
    lines += ["events { worker_connections 8000; }", "http {", "access_log off; client_max_body_size 0;"]
    lines += ["http2_max_concurrent_streams 2000; keepalive_requests 100000000; client_body_timeout 1h;"]
    lines += ["proxy_http_version 1.1; proxy_buffering off; proxy_set_header Connection '';"]
    lines += ["proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;"]
    lines += [f"{use}_temp_path {directory}/nginx;" for use in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")]
    if tls:
        lines += [f"ssl_certificate {tls.server_certificate}; ssl_certificate_key {tls.server_key};"]
    servers = " ".join(f"server {target} max_fails=0;" for target in targets)
    for port, module, scheme in zip(ports, ("grpc", "proxy"), ("grpc", "http"), strict=True):
        options = "ssl http2" if tls else "http2" if module == "grpc" else ""
        lines += [f"upstream {module} {{ {servers} keepalive 200; }}", f"server {{ listen 127.0.0.1:{port} {options};"]
        if tls:
            lines += [f"{module}_ssl_certificate {tls.client_certificate};"]
            lines += [f"{module}_ssl_certificate_key {tls.client_key};"]
        lines += [f"{module}_read_timeout 1h; location / {{ {module}_pass {scheme}{'s' * bool(tls)}://{module}; }} }}"]
    path = directory / "nginx.conf"
    path.write_text("\n".join([*lines, "}"]))
    return ["nginx", "-e", "stderr", "-c", str(path)]


BALANCERS = {"haproxy": haproxy, "nginx": nginx}
