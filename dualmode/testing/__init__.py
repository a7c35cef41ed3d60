"""The pytest plugin, whose fixtures are available as soon as the package is installed."""
