"""The tools that work on the data directory of a stopped member: restore, import, export and copy."""
