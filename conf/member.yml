# A single member. Start it with: dualmode --config-file conf/member.yml
#
# The keys are etcd's. Flags and environment variables of the same names override this file.
# `dualmode config --config-file conf/member.yml` shows the effective values. See docs/configuration.md.

# The member's name. It must match its entry in initial-cluster.
name: default

# The data directory. A relative path is resolved from the working directory. The default is NAME.etcd, unless the image
# or the systemd unit supplies one.
# data-dir: default.etcd

# One port serves gRPC, JSON under /v3/, metrics and health checks.
listen-client-urls: http://127.0.0.1:2379

# The client URLs published in the member list. Required if listen-client-urls is set.
advertise-client-urls: http://127.0.0.1:2379

# The URLs for peer traffic. In a single-member cluster they only determine the member and cluster IDs.
listen-peer-urls: http://127.0.0.1:2380
initial-advertise-peer-urls: http://127.0.0.1:2380
initial-cluster: default=http://127.0.0.1:2380
initial-cluster-token: etcd-cluster
initial-cluster-state: new

# Old values are kept until they are compacted. Retain a duration, or set the mode to `revision` and retain a
# number of revisions. 0 disables automatic compaction.
auto-compaction-mode: periodic
auto-compaction-retention: 1h

# Above this size, the NOSPACE alarm is raised and puts are refused. 0 selects 2 GiB.
quota-backend-bytes: 0

# Per-client rate limits and per-prefix quotas. See docs/limits.md.
# max-requests-per-second: 500
# max-bytes-per-second: 20_000_000
# max-prefix-keys: [/team-a/=10000, /team-b/=500]

# Levels: debug, info, warn, error. Formats: json, or console for human-readable output.
log-level: info
log-format: json
log-outputs: [stderr]
