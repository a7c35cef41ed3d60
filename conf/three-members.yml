# The first of three members on one machine. Start it with: dualmode --config-file conf/three-members.yml
#
# Start the other two from the same file, overriding it with flags:
#
#   dualmode --config-file conf/three-members.yml --name m2 --data-dir m2.etcd \
#       --listen-client-urls http://127.0.0.1:22379 --advertise-client-urls http://127.0.0.1:22379 \
#       --listen-peer-urls http://127.0.0.1:22380 --initial-advertise-peer-urls http://127.0.0.1:22380
#
#   dualmode --config-file conf/three-members.yml --name m3 --data-dir m3.etcd \
#       --listen-client-urls http://127.0.0.1:32379 --advertise-client-urls http://127.0.0.1:32379 \
#       --listen-peer-urls http://127.0.0.1:32380 --initial-advertise-peer-urls http://127.0.0.1:32380
#
# Clients are served once two of the three members are running. See docs/clusters.md.

# The member's name in initial-cluster, and its data directory.
name: m1
data-dir: m1.etcd

# The URLs to listen on for clients, and to publish in the member list.
listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379

# The URLs to listen on for peers, and to advertise to them. On separate machines, use this machine's address.
listen-peer-urls: http://127.0.0.1:2380
initial-advertise-peer-urls: http://127.0.0.1:2380

# The names and peer URLs of all members. It must be the same on each, and is used only at the first start.
initial-cluster: m1=http://127.0.0.1:2380,m2=http://127.0.0.1:22380,m3=http://127.0.0.1:32380

# Distinguishes this cluster from others that were created with the same URLs.
initial-cluster-token: three-members

# `new` creates the cluster; `existing` joins one after `etcdctl member add`.
initial-cluster-state: new

# In milliseconds. Between distant machines, set the heartbeat interval to about the round-trip time and the
# election timeout to ten times that.
heartbeat-interval: 100
election-timeout: 1000
