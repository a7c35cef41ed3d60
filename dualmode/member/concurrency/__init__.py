"""The Election and Lock services, which run etcd's lease-and-key recipes on behalf of clients."""
