"""The names and contents of the files in a location."""
