"""Read past states from a location."""
