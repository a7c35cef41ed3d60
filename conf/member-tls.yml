# A single member with mutual TLS. Run these commands from the project's directory:
#
#     dualmode certs create
#     dualmode --config-file conf/member-tls.yml
#
#     etcdctl --endpoints https://127.0.0.1:2379 --cacert certs/ca.pem \
#         --cert certs/client-root.pem --key certs/client-root-key.pem put hello world
#
# When authentication is enabled, the client certificate's common name (here, root) is the user name.

name: default

listen-client-urls: https://127.0.0.1:2379
advertise-client-urls: https://127.0.0.1:2379

client-transport-security:
  cert-file: certs/server.pem
  key-file: certs/server-key.pem
  # Clients must present a certificate signed by this CA. The files are reloaded when they change.
  trusted-ca-file: certs/ca.pem
  client-cert-auth: true

peer-transport-security:
  cert-file: certs/peer.pem
  key-file: certs/peer-key.pem
  trusted-ca-file: certs/ca.pem
  client-cert-auth: true
  # The peer port grants full access, and the same CA signs the certificates of clients.
  allowed-cn: [peer]

listen-peer-urls: https://127.0.0.1:2380
initial-advertise-peer-urls: https://127.0.0.1:2380
initial-cluster: default=https://127.0.0.1:2380

tls-min-version: TLS1.2

# Serve metrics and health checks without TLS, for local scrapers and probes.
listen-metrics-urls: http://127.0.0.1:2381
