"""The command-line tools: `ctl` (etcdctl), `etcdutl`, `backup`, `snapshot` and `certs`."""
