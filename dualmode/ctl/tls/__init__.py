"""Creating and inspecting certificates."""
