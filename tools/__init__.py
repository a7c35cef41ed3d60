"""Maintenance commands: code and documentation generators, and the release build."""
