"""The cluster's membership and the log entries that change it."""
