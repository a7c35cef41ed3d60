"""The key prefix that `--namespace` adds to requests and removes from responses."""
