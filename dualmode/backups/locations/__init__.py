"""The directories and buckets in which backups are stored."""
