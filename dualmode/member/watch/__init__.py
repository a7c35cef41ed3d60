"""Watches: delivery of changes as they are applied, and from history to watchers that are behind."""
