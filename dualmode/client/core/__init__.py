"""The client core: endpoint failover, authentication, watches and the gRPC session, written once for all drivers."""
