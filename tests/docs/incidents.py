"""Shell code that causes trouble in the manual's example cluster."""

#: What the pages say in words. Each takes members' names; `start` takes one, and flags.
FUNCTIONS = r"""
signal() {
    for name in "${@:2}"; do
        pid=$(grep -lsaxz "$name[.]yml" /proc/[0-9]*/cmdline | cut -d / -f 3)
        kill -$1 $pid; wait $pid || true
    done
}
stop() { signal TERM "$@"; }
crash() { signal KILL "$@"; }
lose() { crash "$@"; for name in "$@"; do rm -r $name.etcd; done; }
start() { dualmode member --config-file $1.yml "${@:2}" & }
healthy() { until dualmode ctl endpoint health; do sleep 1; done; }
export ETCD_QUOTA_BACKEND_BYTES=8000000 DUALMODE_WAL_SEGMENT_BYTES=4194304
"""
FILL_QUOTA = "while head -c 1000000 /dev/zero | dualmode ctl put old/key; do :; done"
