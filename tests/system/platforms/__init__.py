"""The image, the units and the chart under the real Podman, systemd and kubelet."""
