"""A member that forms, joins, repairs and resizes its cluster without an operator (`--cluster-hosts`)."""
