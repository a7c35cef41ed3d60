"""The Helm chart: its manifests, and its pods running in network namespaces."""
