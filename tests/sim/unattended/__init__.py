"""A seeded simulation of unattended clusters: the real decisions and Raft core, with models of disks, DNS and pods."""
