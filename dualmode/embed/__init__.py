"""Members that a Python program runs, either in separate processes or in its own trio nursery."""
