"""The program in a host file, which makes a machine match that file.

It imports only the standard library and this package, because it runs before dualmode is installed, and can install an
earlier release. `applying.py` has its steps, and `rules.py` its decisions. Each step compares before it changes
anything, so a repeated run finishes an interrupted one.
"""
