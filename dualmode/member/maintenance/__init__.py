"""The Maintenance service, background compaction and the storage quota."""
