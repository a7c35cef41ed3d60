"""The RPC layer: calls and streams, the method table, gRPC framing and the JSON gateway.

A service sees only `calls.py`, so read that first. It registers its handlers in `method_table.py`. `grpc/` and
`gateway/` turn each method into routes, and `local_calls.py` calls a handler from within the process.

Both transports share the life of a call:

- A unary call (`unary.py`) runs in the callback that read it, and has a task (`tasks.py`) only if its handler needs
  one. A response that is too large for one write goes through `large_response.py`.
- A stream (`stream.py`) has a task, which reads its requests from `inbox.py`.
- `metadata.py` and `decode.py` parse the request, `timeouts.py` expires the call, and `handler_errors.py` turns an
  exception into a status.

`access_guard.py` applies the rules of `http_access.py` before a call begins. `counters.py` and `audit/` record calls.
Long work takes turns in `step_scheduler.py`, and `loop_monitor.py` reports work that does not.
"""
