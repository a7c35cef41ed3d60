# Three unattended members with mutual TLS and hourly backups, on one machine.
# docs/containers.md creates the certificates and starts them.
name: dualmode

x-member: &member
  image: ${IMAGE:-dualmode}
  restart: always
  stop_grace_period: 30s
  user: dualmode
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  environment: &environment
    DUALMODE_CLUSTER_HOSTS: m1,m2,m3
    DUALMODE_CLUSTER_SIZE: "3"
    # After a total loss, set AWAIT_RESTORE=true. See docs/containers.md#restoring.
    DUALMODE_AWAIT_RESTORE: ${AWAIT_RESTORE:-false}
    ETCD_AUTO_COMPACTION_RETENTION: 1h
    ETCD_LISTEN_METRICS_URLS: http://0.0.0.0:2381
    ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379
    ETCD_CERT_FILE: /tls/server.pem
    ETCD_KEY_FILE: /tls/server-key.pem
    ETCD_TRUSTED_CA_FILE: /tls/ca.pem
    ETCD_CLIENT_CERT_AUTH: "true"
    ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2380
    ETCD_PEER_CERT_FILE: /tls/peer.pem
    ETCD_PEER_KEY_FILE: /tls/peer-key.pem
    ETCD_PEER_TRUSTED_CA_FILE: /tls/ca.pem
    ETCD_PEER_CLIENT_CERT_AUTH: "true"
    # The peer port grants full access, and the same CA signs the certificates of clients.
    ETCD_PEER_CERT_ALLOWED_CN: peer
    # In a member's container, etcdctl connects as root.
    ETCDCTL_ENDPOINTS: https://127.0.0.1:2379
    ETCDCTL_CACERT: /tls/ca.pem
    ETCDCTL_CERT: /tls/client-root.pem
    ETCDCTL_KEY: /tls/client-root-key.pem

services:
  m1:
    <<: *member
    command: member --name m1 --advertise-client-urls https://m1:2379 --initial-advertise-peer-urls https://m1:2380
    ports: ["127.0.0.1:12379:2379"]
    volumes: ["m1:/data", "dualmode-tls:/tls:ro"]
  m2:
    <<: *member
    command: member --name m2 --advertise-client-urls https://m2:2379 --initial-advertise-peer-urls https://m2:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["m2:/data", "dualmode-tls:/tls:ro"]
  m3:
    <<: *member
    command: member --name m3 --advertise-client-urls https://m3:2379 --initial-advertise-peer-urls https://m3:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["m3:/data", "dualmode-tls:/tls:ro"]
  backup:
    <<: *member
    # For a continuous backup, set BACKUP_FLAGS=--continuous. podman-compose needs a default of exactly one word.
    command: backup take /data --every 1h --keep 24h,7d,4w --listen-metrics-urls http://0.0.0.0:2381 ${BACKUP_FLAGS:---continuous=false}
    # The job is unhealthy while its backups fail or are behind. A restart would drop the changes that it holds.
    healthcheck:
      test: [CMD, python, -I, -m, dualmode.container.health, "2381"]
      interval: 10s
      start_period: 5m
    environment:
      <<: *environment
      ETCDCTL_ENDPOINTS: https://m1:2379,https://m2:2379,https://m3:2379
    # A new volume takes its owner from /data.
    volumes: ["backups:/data", "dualmode-tls:/tls:ro"]

volumes:
  backups:
  m1:
  m2:
  m3:
  dualmode-tls:
    external: true
