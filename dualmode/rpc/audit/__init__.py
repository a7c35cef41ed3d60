"""The audit log (`--audit-log`): one JSON line per client request, without values or secrets."""
