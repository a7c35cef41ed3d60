"""The expiry of certificates, as a command that connects to a cluster sees it."""
