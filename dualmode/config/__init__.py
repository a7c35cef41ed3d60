"""Configuration: one table of options, read from flags, environment variables and a YAML file."""
