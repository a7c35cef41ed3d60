"""Small support modules that every layer may use: logging, metrics, task helpers and platform differences."""
