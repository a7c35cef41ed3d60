"""The pipeline stages that refuse proxy loops and, in read-only mode, writes."""
