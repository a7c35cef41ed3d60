# A proxy for the member in conf/member.yml. Start it with: dualmode proxy --config-file conf/proxy.yml
#
# Clients use it like a member. It also works in front of etcd.

name: default
data-dir: default.proxy

listen-client-urls: http://127.0.0.1:23790

# The members to forward to. The proxy uses one of them until it fails, and discovers the other members from the
# cluster's member list.
endpoints: [http://127.0.0.1:2379]

# Return this address from MemberList, and register it under a prefix so that clients can find all proxies:
# advertise-client-url: 127.0.0.1:23790
# resolver-prefix: ___grpc_proxy_endpoint
# resolver-ttl: 60

# Connection limits:
# max-connections: 10000
# max-connections-per-address: 100

# Per-client rate limit. List this proxy in the members' unlimited-clients (see docs/limits.md):
# max-requests-per-second: 500

# TLS for https endpoints:
# cacert: certs/ca.pem
# cert: certs/proxy.pem
# key: certs/proxy-key.pem

# The user as which the proxy lists the members when authentication is enabled. It needs no role:
# proxy-user: proxy:PASSWORD

log-level: info
log-format: json
