"""The RPC layer: calls and streams, the method table, gRPC framing and the JSON gateway."""
