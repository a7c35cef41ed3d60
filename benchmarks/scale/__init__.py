"""What very many connections, leases and keys cost a member, beside etcd: a module for each of them."""
