"""What a command is given to work with: its global flags, and a session with a cluster or a data directory."""
