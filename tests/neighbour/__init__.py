"""The bad neighbour test: one client misbehaves in every way, and the other clients must not notice."""
