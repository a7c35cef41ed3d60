"""The network edge of both modes: listeners, TLS, protocol detection, request routing and the connection loop.

**Terms.** An *engine* (`dualmode.http`) turns a connection's bytes into HTTP events and back, without I/O. The *mux*
chooses a *route* for each request. A route that wants more of a request's body returns a *sink* for it. A route
responds through its *link*, which is the connection. A *round* is one pass of the poller over the readable sockets.

An iteration of trio's scheduler costs more than a small request, so this package works in callbacks. A callback must
neither block nor raise. A connection gets a task only for something that has to wait.

**Owners.**

    Server        the listeners, the connections, their tasks and their timers
    Connection    one client's engine and `SocketStream`, which has the socket and the TLS session
    Streams       the sinks, tasks and memory claims of that connection's requests
    Polling       the epoll set, which a member shares with its peer streams and its sync thread
    ReadRounds    the work that waits for the end of a round
    Flusher       the connections that have output to write

**A connection that sends one Range.**

1. The `Server` accepts it, within the limits of `admission.py`. `handshake.py` tells TLS, HTTP/2 and HTTP/1.1 apart by
   their first bytes. A TLS handshake is expensive, so it may wait its turn in a `WorkQueue`.
2. `Polling` finds the socket readable and calls the `Connection`, which reads once and feeds its engine.
3. `Streams` passes each complete request to its route. The route responds now, or keeps the call to respond later.
   Only directly after a watch request does a call first wait for a few iterations (`call_order.py`).
4. A response only marks the connection in the `Flusher`. By the end of the round, each marked connection has written
   all its responses in one call. `OutputMemory` charges whatever the socket did not take to the memory budget.
5. If no task has work, `IdleWait` sleeps until the next round without returning to trio.

**Reading order.** `polling.py`, `read_rounds.py` and `flusher.py` are the loop. `connection.py`, `streams.py` and
`socket_stream.py` are one connection, and `lifetime.py` has its states. `server.py`, `listener.py`, `handshake.py` and
`tls/` open and close connections, and `mux.py` routes their requests.
"""
