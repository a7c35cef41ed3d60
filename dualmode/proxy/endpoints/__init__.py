"""Discovery, validation, health checks and failover of the members that a proxy forwards to.

Terms:

    endpoint    a URL to forward to; it may be a load balancer, so each connection can reach another member
    current     the endpoint that gets the watches and, unless `--endpoint-policy` is set, all other calls
    probe       the call that finds a connection's cluster and health, before its first use and then periodically
    round       one attempt at the endpoints in turn, until one is healthy; unrelated to a round of `edge/`
    failover    a change of the current endpoint within one cluster
    cut off     said of a proxy that has lost its member, and has searched in vain for a healthy one
    switch      a change to another cluster, which fails every call in flight and begins a new *generation*

This package provides connections, and never repeats a client's call. `proxy/forwarding/retry_rule.py` decides that.
`client/allowed_addresses.py` decides which addresses may be used, and `proxy/limits.py` has the intervals. The TCP
gateway has its own failover, in `proxy/tcp/`.

`proxy/start.py` connects these owners:

    Upstreams           failover.py           the order of the endpoints, the current connection and the generation
      ConnectionPool    pool.py               every gRPC connection, with the result of its last probe
      WaitingCalls      waiting_calls.py      the calls that wait for a connection, also through an outage
      LoadBalancer      load_balancing.py     the other endpoints that a policy uses
      SilenceDetector   silence_detector.py   the checks of connections that only finish their calls
      CutOffDetector    cut_off.py            the search for a healthy endpoint while the current one is silent
    HealthChecker       health_checks.py      the periodic probes, and the decision to leave a connection
    EndpointConnector   connecting.py         dialling, and the first probe
    MemberDiscovery     member_discovery.py   the list of endpoints

For example, the current endpoint m1 freezes, and its connection stays open:

1. The probe of `HealthChecker` gets no response, so it calls `Upstreams.fail_over`.
2. `EndpointConnector` dials and probes m2, which is healthy and in the same cluster. The connection enters the pool.
3. `fail_over` aborts the connection to m1. Had m1 only lost its leader, its calls could have finished.
4. `Upstreams.run` wakes, makes m2 current, and notifies the calls that wait for a connection.
5. `proxy/forwarding/` repeats the aborted reads, and fails the writes that may have arrived. `proxy/sharing/` resumes
   the watches.

If m1 exits instead, the broken connection wakes `Upstreams.run` directly, and a round finds m2.

Read `failover.py` and `health_checks.py` first, then `connecting.py`, `probing.py` and `pool.py`, and then
`member_discovery.py` and `load_balancing.py`. `http_transports.py` has the connections for requests that are not gRPC.
"""
