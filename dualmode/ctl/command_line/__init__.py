"""A command-line parser compatible with Go's cobra and pflag, which etcdctl and etcdutl use."""
