"""What a proxy tells of the calls that have ended: the access log and the metrics."""
