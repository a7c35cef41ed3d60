"""Forwarding of gRPC calls and HTTP requests to members, with deadlines and safe retries."""
