"""The JSON gateway, which serves the API as JSON over HTTP/1.1, HTTP/2 and WebSockets."""
