"""Benchmarks of dualmode against etcd. `python -m benchmarks --help` lists them."""

from typing import Final

#: The module and summary of each command. A module's `main` is its click command.
BENCHMARKS: Final = {
    "reference": ("reference.cpu", "CPU per operation of three members with mutual TLS and authentication"),
    "idle-and-bulk": ("idle_and_bulk", "CPU of a nearly idle cluster, and of transactions with many puts"),
    "real-networks": ("networks.latency", "Latency with slow disks and delayed links"),
    "large-store": ("large_store", "Costs of a Kubernetes-shaped store of gigabytes"),
    "kubernetes": ("kubernetes", "CPU and memory of three members under a real Kubernetes control plane"),
    "steady-load": ("steady_load", "CPU and disk writes of three members under watched updates of large pods"),
    "capacity": ("capacity", "Whether a store of a given size is served, copied to a new member and restored"),
    "restore": ("restore", "Duration, outage and memory of restoring a large snapshot into three members"),
    "restore-leases": ("restore_leases", "The longest wait of a write while a cluster with leased keys is rewound"),
    "cold-updates": ("cold_updates", "The update rate of a store that is far larger than its member's memory"),
    "sustained-writes": ("sustained_writes", "Whether compaction keeps up with writes at full speed"),
    "failover": ("reference.failover", "Time until writes resume after the leader is killed or frozen"),
    "proxy": ("reference.proxy", "CPU per call of the gRPC proxy"),
    "workloads": ("workloads", "CPU per operation of one member, for many kinds of request"),
    "pauses": ("pauses", "How long reads and keep-alives wait while very large entries are applied"),
    "revisions": ("revisions", "CPU per change in revisions of 10 to 100,000 changes"),
    "patterns": ("patterns", "CPU of locks, queues, watched deletions and streamed lists, at two sizes"),
    "recipes": ("recipes", "Requests and CPU of the Python client's recipes, on each interface and at two sizes"),
    "contention": ("contention", "Cost and fairness of each recipe with 3 to 300 contenders, beside other releases"),
    "queue-writes": ("queue_writes", "Disk writes for each job of a queue, in stores of two sizes"),
    "flush-writes": ("flush_writes", "Disk writes for scattered updates, on a small and on a large disk"),
    "scale": ("scale", "One member with very many connections or leases"),
    "rewind-job": ("rewind_job", "CPU and memory of a continuous backup"),
    "rewind": ("rewind", "CPU of preparing a restore from a continuous backup"),
    "uncached-reads": ("uncached_reads", "CPU of each kind of read just after a restart, in stores of several shapes"),
    "ctl": ("ctl", "CPU of the command line, on small and large inputs"),
    "instructions": ("instructions", "Instructions per operation, counted by valgrind"),
    "guard": ("guard", "Regressions of the hot path, relative to recorded values"),
    "publish": ("publishing", "Write the figures of earlier runs into docs/benchmarks.md"),
}
