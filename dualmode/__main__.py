"""The entry point of `python -m dualmode`."""

from dualmode.main import console

console()
