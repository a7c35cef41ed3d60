"""Print the tag that the image needs for kubeadm; see docs/kubeadm.md."""

from dualmode.version import ETCD_VERSION, __version__


def kubeadm_tag(release: str = __version__) -> str:
    """Return the image tag of a release, such as "3.7.1-dualmode.0.11.0".

    kubeadm takes the tag for etcd's semantic version. It chooses the member's flags by it, and skips an upgrade to a
    lower one. The dot after "dualmode" makes each part of the release compare as a number.
    """
    return f"{ETCD_VERSION}-dualmode.{release}"


if __name__ == "__main__":
    print(kubeadm_tag())
