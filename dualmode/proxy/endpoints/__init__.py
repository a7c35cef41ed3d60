"""Discovery, validation, health checks and failover of the members that a proxy forwards to."""
