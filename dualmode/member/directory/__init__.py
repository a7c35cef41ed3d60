"""A member's data directory: opening and checking it, and the records of its identity and epoch."""
