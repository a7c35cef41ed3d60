"""etcd's member-to-member protocol.

The member sees only `interface.py`. Read that first, and then follow a Raft message:

1. `transport.py` hands it to the `remote_peer.py` of its destination.
2. It leaves on an `outbound_stream.py`, encoded by `append_stream.py` or `message_stream.py`, with `codec.py`. Without
   an open stream, `pipeline.py` posts it.
3. The *receiver* dials each stream and keeps it open (`stream_reader.py`, `dial.py`). Its `inbound_stream.py` decodes
   the message and passes it to the replica.

`routes.py` serves the peer port, and `snapshot_route.py` receives snapshots there. Senders are checked by
`identity_headers.py`, `epoch.py` and `data_dir_identity.py`. Requests outside Raft start in `client.py`: frequent ones
use `connections.py`, and rare ones `http_clients.py`. `failures.py` and `refusals.py` explain what went wrong.
"""
