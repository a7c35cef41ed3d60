"""An HTTP/2 server on loopback that responds like a load balancer without a route."""

import socketserver
import threading
from collections import Counter
from contextlib import contextmanager, suppress

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import RequestReceived
from h2.exceptions import H2Error

#: The headers and the body of each response, or None for a reset.
RESPONSES = {
    "404": ({":status": "404"}, b"404 page not found"),
    "403": ({":status": "403"}, b""),
    "500": ({":status": "500"}, b"Internal Server Error"),
    "maintenance-page": ({":status": "200", "content-type": "text/html"}, b"<h1>Back soon</h1>"),
    "bare-grpc-status": ({":status": "200", "grpc-status": "12"}, b""),
    "error-page-with-grpc-status": ({":status": "204", "grpc-status": "12", "grpc-message": "unimplemented"}, b""),
    "other-grpc-server": (
        {":status": "200", "grpc-status": "12", "grpc-message": "unknown service etcdserverpb.KV"},
        b"",
    ),
    "reset": None,
}


@contextmanager
def balancer(kind):
    """Yield the server's URL, and a live count of the calls by method."""
    calls = Counter()

    def respond(http, event):
        calls[dict(event.headers)[b":path"].decode().rpartition("/")[2]] += 1
        if RESPONSES[kind] is None:
            http.reset_stream(event.stream_id, ErrorCodes.ENHANCE_YOUR_CALM)
            return
        headers, body = RESPONSES[kind]
        http.send_headers(event.stream_id, list(headers.items()), end_stream=not body)
        if body:
            http.send_data(event.stream_id, body, end_stream=True)

    def serve(sock, address, server):
        http = H2Connection(H2Configuration(client_side=False))
        http.initiate_connection()
        with suppress(OSError, H2Error):
            while data := sock.recv(65536):
                for event in http.receive_data(data):
                    if isinstance(event, RequestReceived):
                        respond(http, event)
                sock.sendall(http.data_to_send())

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), serve) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}", calls
        finally:
            server.shutdown()
