"""`dualmode certs`, and the certificates that it and `setup` create."""
