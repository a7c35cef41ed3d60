"""What an operator's own configuration management provides, by docs/own-units.md."""

STEPS = {
    "Creating the certificates": """
dualmode certs create --dir tls --hosts m1,m2,m3
""",
    "Starting the members": """
name=$(hostname)
install -d /etc/dualmode
install -m 640 -g dualmode tls/{ca,server,server-key,peer,peer-key,client-root,client-root-key}.pem /etc/dualmode
[ -e /etc/dualmode/member.yml ] || install -m 640 -g dualmode /dev/stdin /etc/dualmode/member.yml <<END
name: $name
cluster-hosts: m1,m2,m3
cluster-size: 3
auto-compaction-retention: 1h
listen-client-urls: https://0.0.0.0:2379
advertise-client-urls: https://$name:2379
listen-peer-urls: https://0.0.0.0:2380
initial-advertise-peer-urls: https://$name:2380
listen-metrics-urls: http://127.0.0.1:2381
client-transport-security:
  cert-file: /etc/dualmode/server.pem
  key-file: /etc/dualmode/server-key.pem
  trusted-ca-file: /etc/dualmode/ca.pem
  client-cert-auth: true
peer-transport-security:
  cert-file: /etc/dualmode/peer.pem
  key-file: /etc/dualmode/peer-key.pem
  trusted-ca-file: /etc/dualmode/ca.pem
  client-cert-auth: true
  allowed-cn: [peer]  # keeps the certificates of clients out of the peer port
END
[ -e /etc/dualmode/client.env ] || install -m 600 /dev/stdin /etc/dualmode/client.env <<END
ETCDCTL_ENDPOINTS=https://m1:2379,https://m2:2379,https://m3:2379
ETCDCTL_CACERT=/etc/dualmode/ca.pem
ETCDCTL_CERT=/etc/dualmode/client-root.pem
ETCDCTL_KEY=/etc/dualmode/client-root-key.pem
END
systemctl enable --now --no-block dualmode dualmode-backup
""",
    "Enabling authentication": """
set -a; . /etc/dualmode/client.env; set +a
dualmode ctl endpoint health --wait 5m
dualmode ctl user add root --no-password     # root authenticates by certificate
dualmode ctl auth enable
dualmode ctl put hello world
""",
}
