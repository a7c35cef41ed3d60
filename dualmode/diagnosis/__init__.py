"""Name a cluster's problems and their remedies."""
