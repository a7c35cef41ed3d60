"""Multi-member clusters of dualmode and etcd for the interoperability tests."""
