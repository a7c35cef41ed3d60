"""Fill real ext4 volumes until writes are refused, and then follow the page "A disk is full". It needs root."""
