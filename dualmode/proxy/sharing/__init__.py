"""Watches, keep-alives and election observers that share upstream streams and survive the loss of a member."""
