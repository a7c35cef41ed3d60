"""The ways to install dualmode that the manual describes: pip, make and the container image."""
