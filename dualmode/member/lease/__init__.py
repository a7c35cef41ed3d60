"""The lease service, lease expiry and the forwarding of keep-alives to the leader."""
