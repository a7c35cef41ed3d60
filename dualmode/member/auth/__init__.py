"""etcd's Auth service: logins, tokens and per-call permission checks."""
