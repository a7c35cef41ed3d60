"""The TCP gateway, which relays bytes between clients and members like `etcd gateway start`."""
