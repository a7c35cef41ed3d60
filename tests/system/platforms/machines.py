"""Machines that boot systemd inside an enclosure, each on a copy of its files."""

from tests.system.platforms.enclosure import Shell

ADDRESSES = {f"m{number}": f"10.77.0.{number}" for number in (1, 2, 3)}
SPARE_ADDRESSES = {"m4": "10.77.0.4", "p1": "10.77.0.11", "p2": "10.77.0.12"}
#: The address of the enclosure itself, as the machines reach it.
GATEWAY = "10.77.0.254"
#: Units that would act on the host's kernel, or that have no place in these machines.
_MASKED = (
    "systemd-binfmt systemd-sysctl systemd-modules-load timers.target console-getty nftables "
    "containerd docker docker.socket"
)


def prepare(enclosure):
    """Create a network namespace for each machine, on one bridge. Root can log in from each to the others."""
    enclosure.run(f"""
        systemctl --root=/ mask {_MASKED}
        find /etc/systemd/system -name 'podman*' -delete -o -name 'netavark*' -delete -o -name 'cni*' -delete
        ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; cp ~/.ssh/id_ed25519.pub ~/.ssh/authorized_keys
        echo "m?,p? $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >~/.ssh/known_hosts
        ip link add lan up type bridge
        ip address add {GATEWAY}/24 dev lan
    """)
    for name, address in (ADDRESSES | SPARE_ADDRESSES).items():
        enclosure.run(f"""
            echo {address} {name} >>/etc/hosts
            ip netns add {name}
            ip link add {name} up master lan type veth peer eth0 netns {name}
            ip -n {name} address add {address}/24 dev eth0
            ip -n {name} link set eth0 up
            ip -n {name} link set lo up
        """)


class Machine(Shell):
    """A running machine, which starts with the enclosure's present files."""

    def __init__(self, enclosure, name):
        self._enclosure, self.name = enclosure, name
        self._directory = enclosure.run("mktemp -d -p /var/lib/machines")
        enclosure.run(f"""
            cd {self._directory}
            mkdir upper work root state
            mount -t overlay none -o lowerdir=/,upperdir=upper,workdir=work root
            echo {name} >root/etc/hostname
            sed -i 's/^[0-9.]* {name}$/127.0.1.1 {name}/' root/etc/hosts # as Debian's installer writes it
        """)
        self.boot()

    def boot(self):
        """Start systemd, and wait until it accepts commands."""
        cgroup = self._enclosure.run("mktemp -d -p /sys/fs/cgroup | tee >(xargs chmod 755)")
        nspawn = (
            f"systemd-nspawn --boot --directory={self._directory}/root --machine={self.name} --register=no --keep-unit "
            f"--network-namespace-path=/run/netns/{self.name} --link-journal=no --resolv-conf=off "
            f"--bind={self._directory}/state:/var/lib"  # systemd treats state on an overlay differently.
        )
        self._enclosure.start(self.name, f"sh -ec 'echo $$ >{cgroup}/cgroup.procs; exec {nspawn}'")
        self._pid = self._enclosure.wait_for(f"grep -m 1 . {cgroup}/payload/init.scope/cgroup.procs")
        self._cgroup = cgroup
        self.prefix = [*self._enclosure.prefix, "nsenter", "--all", f"--target={self._pid}"]
        self.wait_for("systemctl is-active basic.target")

    def shut_down(self, signal="RTMIN+4"):
        """Power off in an orderly way, or with the signal KILL at once."""
        self._enclosure.run(f"kill -{signal} {self._pid}")
        self._enclosure.wait_for(f"grep 'populated 0' {self._cgroup}/cgroup.events")
