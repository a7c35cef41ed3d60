"""A command's standard input, progress messages and signals."""
