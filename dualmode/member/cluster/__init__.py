"""The membership of a running cluster: reconfiguration, versions and corruption checks."""
